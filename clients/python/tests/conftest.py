import os
import random
import subprocess

import pytest


@pytest.fixture(autouse=True)
def _isolate(monkeypatch):
    """Remove the user's DLM_* variables, and the jitter."""
    for name in [name for name in os.environ if name.startswith("DLM_")]:
        monkeypatch.delenv(name)
    monkeypatch.setattr(random, "random", lambda: 0.0)


@pytest.fixture(scope="session")
def certs(tmp_path_factory):
    """Self-signed certificates for locks.test, and a key with a password."""
    directory = tmp_path_factory.mktemp("certs")
    request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -addext subjectAltName=DNS:locks.test"
    commands = [f"{request} -subj /CN={name} -keyout {name}.key -out {name}.crt" for name in ("old", "new")]
    for command in [*commands, "pkey -in old.key -aes128 -passout pass:word -out encrypted.key"]:
        subprocess.run(["openssl", *command.split()], cwd=directory, check=True, capture_output=True)
    return directory
