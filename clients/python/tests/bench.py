"""Prints the CPU time of an uncontended lock and release, beside redis-py's Lock: bench.py DLM-URL REDIS-URL."""

import asyncio
import statistics
import sys
import time

import redis

import dlm_client as dlm

PAIRS, ROUNDS = 500, 7


def main(dlm_url, redis_url):
    client, async_client, server = dlm.Client(dlm_url), dlm.AsyncClient(dlm_url), redis.Redis.from_url(redis_url)

    def pairs(lock):
        for _ in range(PAIRS):
            with lock():
                pass

    async def async_pairs():
        for _ in range(PAIRS):
            async with async_client.lock("bench"):
                pass

    runs = {
        "redis-py": lambda: pairs(lambda: server.lock("bench", timeout=30)),
        "Client": lambda: pairs(lambda: client.lock("bench")),
        "AsyncClient": lambda: asyncio.run(async_pairs()),
    }
    times = {name: [] for name in runs}
    for _ in range(ROUNDS):  # in turns, so that a change of the machine's load affects all
        for name, run in runs.items():
            began = time.process_time()  # of all threads
            run()
            times[name].append((time.process_time() - began) / PAIRS)
    for name, values in times.items():
        median = statistics.median(values)
        print(f"{name:12} {median * 1e6:5.0f} us {median / statistics.median(times['redis-py']):5.1f}x")


if __name__ == "__main__":
    main(*sys.argv[1:])
