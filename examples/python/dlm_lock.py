#!/usr/bin/env python3
"""Holds a lock on `dlm serve` for a while: dlm_lock.py URL KEY SECONDS [TTL]

URL is http://HOST:PORT, or dlm://HOST,... to fail over between nodes.
Install the client first: pip install ./clients/python
"""

import re
import sys

from dlm_client import Client, DlmError, LostError


def store_url(url: str) -> str:
    """Turn an http:// or https:// URL into the client's form, whose default port differs."""
    match = re.fullmatch(r"(?i)http(s?)://([^/]+?)(:\d+)?(/.*)?", url)
    if not match:
        return url
    secure, host, port, path = match.groups("")
    return f"dlm{secure}://{host}{port or (':443' if secure else ':80')}{path}"


def main(url: str, key: str, seconds: str, ttl: str = "30") -> None:
    try:
        with Client(store_url(url)) as client, client.lock(key, ttl=float(ttl), wait=60) as lock:
            print(f"acquired with token {lock.token}", flush=True)
            if lock.lost.wait(float(seconds)):
                print("stopping work", flush=True)
        print("released")
    except LostError:
        sys.exit(f"lost the lock on {key}")
    except DlmError as error:
        sys.exit(str(error))


if __name__ == "__main__":
    if len(sys.argv) not in (4, 5):
        sys.exit(__doc__)
    main(*sys.argv[1:])
