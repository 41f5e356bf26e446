"""A daemon in memory, and a loop in virtual time."""

import contextvars
import functools
import json
import math
from dataclasses import dataclass

from dlm_client import UnavailableError, _config
from dlm_client._http import Node
from dlm_client._lease import Lease
from dlm_client._loop import Future, Loop, Task, current, get_running_loop, loop_time, sleep
from dlm_client._memory import Memory
from dlm_client._protocol import Claim, Response
from dlm_client._session import Session


def failure(reason, **fields):
    detail = {"type": "dlm.v1.Error", "debug": {"reason": "REASON_" + reason, "message": reason.lower(), **fields}}
    return 400, {"code": "any", "details": [detail]}


@dataclass
class Call:
    time: float
    node: str
    method: str
    body: dict


class Daemon:
    """Serves exclusive locks that never expire. It is also the client's transport.

    `faults` maps a node, or a node and a method, to a fault or to a list of them for the next calls. A fault is a
    response (a status, a body and perhaps a Retry-After header), a delay in seconds, "silent", "refused", or "lost"
    for a response that does not arrive.
    """

    def __init__(self):
        self.calls, self.faults, self.clusters = [], {}, {}
        self.holders, self.token = {}, 0  # by key: owner and token
        self.greeted, self.closed_idle, self.hurried = [], [], []
        self.positions = {}  # of waiters, by label
        self.active = self.most_active = 0

    def log(self, *methods):
        return [(round(c.time, 6), c.node, c.method) for c in self.calls if c.method in methods or not methods]

    async def resolve(self, endpoint):
        return [Node(endpoint.host, endpoint.port, endpoint.host)]

    def close_idle(self, node=None):
        self.closed_idle.append(node and node.name)

    async def post(self, node, method, body, on_sent, hurry):
        method = method.partition("/")[2]
        if method == "Release" and "requestId" in body:
            method = "Withdraw"
        calls = self.greeted if method == "Info" else self.calls
        calls.append(Call(get_running_loop().time(), node.name, method, body))
        fault = self.faults.get((node.name, method), self.faults.get(node.name))
        if isinstance(fault, list):
            fault = fault.pop(0) if fault else None
        if callable(fault):
            fault = fault(body)
        if fault == "refused":
            raise UnavailableError("refused", not_applied=True)
        on_sent()
        self.hurried.append(hurry)
        self.active += 1
        self.most_active = max(self.most_active, self.active)
        try:
            if fault == "silent":
                await Future()
            if method == "Acquire" and body["key"] in self.holders and not isinstance(fault, tuple | str):
                await self.wait(body)
            status, response, *header = fault if isinstance(fault, tuple) else self.serve(node.name, method, body)
            await sleep(fault if isinstance(fault, int | float) else 0)
        finally:
            self.active -= 1
        if fault == "lost":
            raise UnavailableError("reset")
        return Response(status, response if isinstance(response, bytes) else json.dumps(response).encode(), *header)

    async def wait(self, body):
        if self.holders[body["key"]][0] != self.owner(body):
            await sleep(float(body["wait"][:-1]))

    def owner(self, body):
        return f"{body['label'] or 'anonymous'}/{body['requestId']}"

    def serve(self, node, method, body):
        key = body.get("key")
        owner, token = self.holders.get(key, ("", ""))
        match method:
            case "Info":
                return 200, {"clusterId": self.clusters.get(node, "one")}
            case "Acquire" | "TryLock":
                if not owner:
                    self.token += 1
                    owner, token = self.holders[key] = self.owner(body), str(self.token)
                if owner != self.owner(body):
                    left = f"{7.5 - float(body.get('wait', '7.5s')[:-1]):.3f}s"
                    held = {"holder": owner, "remaining": "4s", "resumeWithin": left}
                    return failure("HELD", held={**held, "position": self.positions.get(body["label"], 9)})
                ttl = f"{min(float(body['ttl'][:-1]), 7.5)}s" if method == "Acquire" else body["ttl"]
                return 200, {"owner": owner, "token": token, "ttl": ttl, "validFor": ttl}
            case "Extend" if "locks" in body:
                results = [self.serve(node, method, lock) for lock in body["locks"]]
                return 200, {"results": [r if s == 200 else {"error": r["details"][0]["debug"]} for s, r in results]}
            case "Extend" | "Release" if (body["owner"], body["token"]) != (owner, token):
                return failure("LOST", lost={"reason": "taken" if owner else "gone"})
            case "Extend":
                return 200, {"ttl": body["ttl"], "validFor": body["ttl"]}
            case "Release" | "Withdraw":
                if method == "Release" or owner == self.owner(body):
                    del self.holders[key]
                return 200, {}
            case "Report":
                return 200, {}
            case "Get":
                return 200, {"lock": {"key": key, "holders": [{"owner": owner, "token": token}] if owner else []}}
            case "List":
                keys = sorted(k for k in self.holders if k.startswith(body["prefix"]) and k > body["after"])[:2]
                return 200, {"locks": [{"key": k} for k in keys], "nextAfter": keys[1] if keys[1:] else ""}


class VirtualLoop(Loop):
    """Jumps to the next timer instead of sleeping. With a `step`, each sleep lasts a multiple of that."""

    def __init__(self):
        super().__init__(lambda: self.now)
        self.now = self.step = 0.0
        self.errors = []

    def poll(self, until):
        if self.ready or until <= self.now:
            return
        assert until < math.inf, "all tasks are blocked"
        assert self.now < 10_000, "the test does not end"
        self.now = self.now + self.step * math.ceil((until - self.now) / self.step) if self.step else until

    def report(self, error):
        self.errors.append(error)


class World(Daemon):
    """A session and its daemon."""

    def __init__(self, url="dlm://a,b,c"):
        super().__init__()
        self.url, self.losses = url, []

    @functools.cached_property
    def session(self):
        return Session(_config.load(self.url), self)

    def lease(self, key="k", ttl=6, wait=math.inf, block=None, **options):
        return self.lease_for(Claim(key, ttl, wait, **options), block)

    def lease_for(self, claim, block=None):
        lease, key = Lease(claim, get_running_loop().time, block), claim.key
        lease.on_loss = lambda: self.losses.append((round(loop_time(), 6), key, lease.loss().reason))
        return lease

    async def acquire(self, *args, **options):
        return await self.take(self.lease(*args, **options))

    async def take(self, lease):
        try:
            await self.session.acquire(lease)
        except BaseException:
            await self.session.finish(lease)
            raise
        return lease

    def fail_all(self, fault):
        self.faults = dict.fromkeys("abc", fault)


class Host(World):
    """A session on a store that has queues and expiry. Several hosts can share the store.

    `fault` is called with a method and a body. It returns a fault as in `Daemon`, or None.
    """

    def __init__(self, store=None, latency=0):
        super().__init__("dlm://a")
        self.store, self.latency, self.cluster = store or Memory(), latency, "one"
        self.fault = lambda method, body: None

    async def post(self, node, method, body, on_sent, hurry):
        name = method.partition("/")[2]
        if name == "Info":
            return Response(200, json.dumps({"clusterId": self.cluster}).encode())
        self.calls.append(Call(loop_time(), node.name, name, body))
        fault = self.fault(name, body)
        if fault == "refused":
            raise UnavailableError("refused", not_applied=True)
        on_sent()
        if fault == "silent":
            await Future()
        if isinstance(fault, tuple):
            return Response(fault[0], json.dumps(fault[1]).encode())
        await sleep(self.latency)
        response = await self.store.post(node, method, body, on_sent, hurry)
        await sleep(self.latency)
        if fault == "lost":
            raise UnavailableError("reset")
        return response

    def start(self, claim):
        """Return a task that takes a lock."""
        return Task(self.take(self.lease_for(claim)))

    def crash(self):
        self.fault = lambda method, body: "refused"

    async def labels(self):
        """Return the labels of each key's holders and waiters, as another host sees them."""
        infos, _ = await Host(self.store).session.page("", "")
        return {i.key: [party.owner.rpartition("/")[0] for party in (*i.holders, *i.waiters)] for i in infos}


def run_on(loop, work):
    """Run a coroutine to its end, and cancel the tasks that it leaves."""

    def run():
        current.set(loop)
        task = Task(work)
        while not task.done():
            loop.run_once()
        loop.cancel_all()
        return task.result()

    return contextvars.copy_context().run(run)


def virtual(test):
    @functools.wraps(test)
    def run(**arguments):
        loop = VirtualLoop()
        run_on(loop, test(**arguments))
        assert not loop.errors

    return run
