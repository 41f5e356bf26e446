"""A daemon in memory, and an event loop in virtual time."""

import asyncio
import json
import selectors
from dataclasses import dataclass

from dlm_client import UnavailableError
from dlm_client._http import Node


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
    response, a delay in seconds, "silent", "refused", or "lost" for a response that does not arrive.
    """

    def __init__(self):
        self.calls, self.faults, self.clusters = [], {}, {}
        self.holders, self.token = {}, 0  # by key: owner and token
        self.active = self.most_active = 0

    def log(self, *methods):
        return [(round(c.time, 6), c.node, c.method) for c in self.calls if c.method in methods or not methods]

    async def resolve(self, endpoint):
        return [Node(endpoint.host, endpoint.port, endpoint.host)]

    async def close_idle(self, node=None):
        pass

    async def post(self, node, method, body, timeout):
        method = method.partition("/")[2]
        if method == "Release" and "requestId" in body:
            method = "Withdraw"
        if method != "Info":
            self.calls.append(Call(asyncio.get_running_loop().time(), node.name, method, body))
        fault = self.faults.get((node.name, method), self.faults.get(node.name))
        if isinstance(fault, list):
            fault = fault.pop(0) if fault else None
        if callable(fault):
            fault = fault(body)
        if fault == "refused":
            raise UnavailableError("refused", not_applied=True)
        self.active += 1
        self.most_active = max(self.most_active, self.active)
        try:
            async with asyncio.timeout(timeout):
                if fault == "silent":
                    await asyncio.Future()
                if method == "Acquire" and body["key"] in self.holders and not fault:
                    await self.wait(body)
                status, response = fault if isinstance(fault, tuple) else self.serve(node.name, method, body)
                await asyncio.sleep(fault if isinstance(fault, int | float) else 0)
        except TimeoutError:
            raise UnavailableError("timeout") from None
        finally:
            self.active -= 1
        if fault == "lost":
            raise UnavailableError("reset")
        return status, response if isinstance(response, bytes) else json.dumps(response).encode()

    async def wait(self, body):
        if self.holders[body["key"]][0] != self.owner(body):
            await asyncio.sleep(float(body["wait"][:-1]))

    def owner(self, body):
        return f"{body['label'] or 'anonymous'}/{body['requestId']}"

    def serve(self, node, method, body):
        key = body.get("key")
        owner, token = self.holders.get(key, ("", ""))
        match method:
            case "Info":
                return 200, {"clusterId": self.clusters.get(node, "one")}
            case "Acquire":
                if not owner:
                    self.token += 1
                    owner, token = self.holders[key] = self.owner(body), str(self.token)
                if owner != self.owner(body):
                    return failure("HELD", held={"holder": owner, "remaining": "4s", "resumeWithin": "7.5s"})
                ttl = f"{min(float(body['ttl'][:-1]), 7.5)}s"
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
            case "Get":
                return 200, {"lock": {"key": key, "holders": [{"owner": owner, "token": token}] if owner else []}}
            case "List":
                keys = sorted(k for k in self.holders if k.startswith(body["prefix"]) and k > body["after"])[:2]
                return 200, {"locks": [{"key": k} for k in keys], "nextAfter": keys[1] if keys[1:] else ""}


class VirtualLoop(asyncio.SelectorEventLoop):
    """Jumps to the next timer instead of sleeping."""

    def __init__(self):
        self.now = 0.0
        selector = selectors.SelectSelector()
        selector.select = self.jump
        super().__init__(selector)

    def time(self):
        return self.now

    def jump(self, timeout):
        assert timeout is not None, "all tasks are blocked"
        assert self.now < 10_000, "the test does not end"
        if timeout:
            self.now = self._scheduled[0].when()
        return []
