"""A Celery application whose broker and results are files in the working directory."""

import os

from celery import Celery
from work import client, critical_section


def create(directory):
    app = Celery(broker="filesystem://", backend=f"file://{directory}")
    folders = dict.fromkeys(["data_folder_in", "data_folder_out"], f"{directory}/queue")
    app.conf.broker_transport_options = {**folders, "control_folder": f"{directory}/control", "polling_interval": 0.05}
    app.conf.worker_prefetch_multiplier = 0
    app.task(name="work")(critical_section)
    return app


app = create(os.getcwd())
client.get("import")  # the client is in use when the pool forks
