"""Private copies of the C modules that give the client its clocks, threads and waits.

gevent, eventlet, freezegun and unittest.mock replace functions in the modules that everybody imports, before or after
this package is imported. A lease has to follow the store's time all the same, and its renewals need a real thread.
"""

import importlib
import importlib.util
from types import ModuleType
from typing import TYPE_CHECKING

__all__ = ["queue", "select", "thread", "time"]


def _load_again(name: str) -> ModuleType:
    """Initialize another instance of a module, which is not in sys.modules."""
    spec = importlib.import_module(name).__spec__
    if not (spec and spec.loader):
        raise ImportError(f"dlm_client needs the standard library's module {name}, which has been replaced")
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


if TYPE_CHECKING:
    import _queue as queue
    import _thread as thread
    import select
    import time
else:
    queue = _load_again("_queue")
    select = _load_again("select")
    thread = _load_again("_thread")
    time = _load_again("time")
