import os
import random

import pytest


@pytest.fixture(autouse=True)
def _isolate(monkeypatch):
    """Remove the user's DLM_* variables, and the jitter."""
    for name in [name for name in os.environ if name.startswith("DLM_")]:
        monkeypatch.delenv(name)
    monkeypatch.setattr(random, "random", lambda: 0.0)
