"""What all the applications do under a lock."""

import os
import time

from dlm_client import Client

client = Client()


def critical_section(key, step=lambda: None):
    """Return the token. Raise FileExistsError if another holder is inside."""
    with client.lock(key) as lock:
        os.mkdir("inside")
        step()
        time.sleep(0.01)
        os.rmdir("inside")
    return lock.token
