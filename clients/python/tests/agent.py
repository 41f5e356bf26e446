"""Drives a client by JSON lines on stdin and stdout, for tests/clients and the chaos test: agent.py sync|asyncio."""

import asyncio
import ctypes
import json
import os
import queue
import sys
import threading

import dlm_client as dlm

KINDS = {
    dlm.HeldError: "held",
    dlm.LostError: "lost",
    dlm.InvalidError: "invalid",
    dlm.UnauthenticatedError: "unauthenticated",
    dlm.PermissionDeniedError: "denied",
    dlm.LimitError: "limited",
    dlm.UnsupportedError: "unsupported",
    dlm.UnavailableError: "unavailable",
    dlm.ClosedError: "closed",
    asyncio.CancelledError: "canceled",
}

output = threading.Lock()
clients = {}
locks = {}  # by handle
releases = {}  # by handle: how to end the block, and its result
nested = {}  # by handle: the key that the block tries before it ends, or None


def send(message):
    with output:
        print(json.dumps(message), flush=True)


def failure(error):
    kind = next((kind for cls, kind in KINDS.items() if isinstance(error, cls)), "other")
    return {"error": kind, "message": str(error) or repr(error), "outcome": dlm.outcome_of(error)}


def block(request):
    """Return the context manager for an acquire or campaign request."""
    client = clients[request["client"]]
    options = {name: request[name + "_ms"] / 1000 for name in ("ttl", "wait") if name + "_ms" in request}
    if request.get("try"):
        options["wait"] = 0
    if request["op"] == "campaign":
        return client.lead(request.get("key", ""), request.get("label", ""), **options)
    if "window_ms" in request:
        return client.takeover(
            request["key"], window=request["window_ms"] / 1000, label=request.get("label", ""), **options
        )
    options |= {name: request[name] for name in ("shared", "permits", "label") if name in request}
    if "count" in request:
        return client.lock_items(request["key"], request["items"], request["count"], **options)
    if "items" in request:
        return client.lock_any(request["key"], request["items"], **options)
    return client.lock(request.get("key", ""), **options)


def granted(handle, lock):
    locks[handle] = lock
    if hasattr(lock, "items"):
        send({"id": handle, "item": ",".join(lock.items)})
        return
    send({"id": handle, "token": str(lock.token), "owner": lock.owner, "item": getattr(lock, "item", "")})


def check(lock):
    remaining = lock.remaining
    try:
        lock.check()
    except dlm.LostError as error:
        return {"held": False, "reason": "removed" if error.reason in ("gone", "taken", "released") else error.reason}
    return {"held": True, "remaining_ms": remaining * 1000}


def report_loss(handle, lock):
    send({"event": "lost", "lock": handle, "reason": check(lock)["reason"]})


def describe(info):
    holders = [{"owner": holder.owner, "token": str(holder.token)} for holder in info.holders]
    return {"key": info.key, "holders": holders, "waiters": len(info.waiters)}


def describe_leader(leader):
    return {"leader": leader.node_id, "token": str(leader.term)} if leader else {}


def hold_gil(request):
    ctypes.PyDLL(None).usleep(int(request["wait_ms"] * 1000))


class Sync:
    def dispatch(self, request):
        if request["op"] == "check":
            send({"id": request["id"], **check(locks[request["lock"]])})
        else:
            threading.Thread(target=self.serve, args=(request,), daemon=True).start()

    def serve(self, request):
        try:
            reply = self.run(request)
        except Exception as error:
            reply = failure(error)
        if reply is not None:
            send({"id": request["id"], **reply})

    def run(self, request):
        client = clients.get(request.get("client"))
        match request["op"]:
            case "open":
                clients[request["client"]] = dlm.Client(request.get("url"))
            case "close":
                client.close()
            case "acquire" | "campaign":
                return self.hold(request)
            case "release":
                wake, released, result = releases.pop(request["lock"])
                nested[request["lock"]] = request.get("key")
                released.set()
                wake.set()
                reply = result.get()
                del locks[request["lock"]]
                return reply
            case "get":
                return {"lock": describe(client.get(request.get("key", "")))}
            case "list":
                return {"locks": [describe(info) for info in client.list(request.get("prefix", ""))]}
            case "leader":
                return describe_leader(client.leader(request["key"]))
            case "stall":
                send({"id": request["id"]})
                while True:
                    hold_gil(request)
            case _:
                raise dlm.UnsupportedError("the synchronous API cannot cancel another thread's wait")
        return {}

    def hold(self, request):
        handle, lock, reply = request["id"], None, {}
        wake, released, result = threading.Event(), threading.Event(), queue.SimpleQueue()

        def watch():
            while not released.is_set():
                if lock.lost.wait(1):
                    report_loss(handle, lock)
                    wake.set()
                    return

        try:
            with block(request) as lock:
                releases[handle] = wake, released, result
                granted(handle, lock)
                threading.Thread(target=watch, daemon=True).start()
                wake.wait()
                if key := nested.pop(handle, None):
                    clients[request["client"]].acquire(key, wait=0)
        except Exception as error:
            if lock is None:
                raise
            reply = failure(error)
        result.put(reply)


class Async:
    def __init__(self):
        self.tasks = {}

    def dispatch(self, request):
        if request["op"] == "check":
            send({"id": request["id"], **check(locks[request["lock"]])})
        elif request["op"] == "cancel":
            if request["target"] in self.tasks and request["target"] not in locks:
                self.tasks[request["target"]].cancel()
            send({"id": request["id"]})
        else:
            task = self.tasks[request["id"]] = asyncio.create_task(self.run(request))
            task.add_done_callback(lambda task: self.reply(request["id"]))

    def reply(self, request_id):
        try:
            reply = self.tasks.pop(request_id).result()
        except (Exception, asyncio.CancelledError) as error:
            reply = failure(error)
        if reply is not None:
            send({"id": request_id, **reply})

    async def run(self, request):
        client = clients.get(request.get("client"))
        match request["op"]:
            case "open":
                clients[request["client"]] = dlm.AsyncClient(request.get("url"))
            case "close":
                await client.close()
            case "acquire" | "campaign":
                return await self.hold(request)
            case "release":
                released, result = releases.pop(request["lock"])
                nested[request["lock"]] = request.get("key")
                released.set()
                reply = await result
                del locks[request["lock"]]
                return reply
            case "get":
                return {"lock": describe(await client.get(request.get("key", "")))}
            case "list":
                return {"locks": [describe(info) async for info in client.list(request.get("prefix", ""))]}
            case "leader":
                return describe_leader(await client.leader(request["key"]))
            case "stall":
                send({"id": request["id"]})
                while True:
                    hold_gil(request)
                    await asyncio.sleep(0)
        return {}

    async def hold(self, request):
        handle, lock, reply = request["id"], None, {}
        released, result = asyncio.Event(), asyncio.Future()
        try:
            async with block(request) as lock:
                releases[handle] = released, result
                granted(handle, lock)
                try:
                    await released.wait()
                except asyncio.CancelledError:
                    report_loss(handle, lock)
                    raise
                if key := nested.pop(handle, None):
                    await clients[request["client"]].acquire(key, wait=0)
        except Exception as error:
            if lock is None:
                raise
            reply = failure(error)
        result.set_result(reply)


def read(dispatch):
    for line in sys.stdin:
        dispatch(json.loads(line))
    os._exit(0)


async def serve_async():
    loop, agent = asyncio.get_running_loop(), Async()
    await asyncio.to_thread(read, lambda request: loop.call_soon_threadsafe(agent.dispatch, request))


if __name__ == "__main__":
    if sys.argv[1:] == ["asyncio"]:
        asyncio.run(serve_async())
    else:
        read(Sync().dispatch)
