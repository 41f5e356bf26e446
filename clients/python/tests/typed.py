"""What users write. mypy checks this file; a `type: ignore` here marks a mistake that it must find."""

from typing import assert_type

from dlm_client import AsyncClient, AsyncItemLock, AsyncLock, Client, ItemLock, Lock, MultiLock
from dlm_client.testing import FakeAsyncClient, FakeClient

client: Client = FakeClient()
async_client: AsyncClient = FakeAsyncClient()


@client.locked("order:{number}")
def ship(number: int) -> str:
    return str(number)


@async_client.locked("order:{number}")
async def bill(number: int) -> str:
    return str(number)


async def use() -> None:
    assert_type(ship(1), str)
    assert_type(await bill(1), str)
    ship("1")  # type: ignore[arg-type]
    await bill("1")  # type: ignore[arg-type]
    with client.acquire("a") as lock, client.lock_all(["b", "c"]) as locks:
        assert_type(lock, Lock)
        assert_type(locks, MultiLock)
    with client.acquire_any("pool", ["a"]) as gpu:
        assert_type(gpu, ItemLock)
        assert_type(gpu.item, str)
    async with async_client.lock_any("pool", ["a"]) as item, async_client.takeover("job", window=60) as run:
        assert_type(item, AsyncItemLock)
        assert_type(run, AsyncLock)
    client.takeover("job")  # type: ignore[call-arg]
