"""A Django site whose view uses its database under a lock."""

import os
import time

import django
from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.db import connection
from django.http import JsonResponse
from django.urls import path
from work import client, critical_section

settings.configure(
    ROOT_URLCONF=__name__,
    ALLOWED_HOSTS=["127.0.0.1"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
)
django.setup()


def query():
    with connection.cursor() as cursor:
        cursor.execute("SELECT 1")


def work(request):
    token = critical_section(request.GET["key"], query)
    query()
    return JsonResponse({"token": token})


def compute(request):
    """Outlast the TTL without yielding to other greenlets."""
    with client.lock(request.GET["key"], ttl=3) as lock:
        end = time.monotonic() + 4
        while time.monotonic() < end:
            pass
    return JsonResponse({"token": lock.token})


urlpatterns = [path("work", work), path("compute", compute)]
application = get_wsgi_application()
master_lock = client.acquire(f"import/{os.getpid()}")  # with --preload, the client is in use when gunicorn forks
