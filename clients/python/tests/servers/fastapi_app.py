"""A FastAPI application that holds locks in its handlers and in its downloads."""

import asyncio
import gc
import time

from fastapi import FastAPI
from fastapi.responses import StreamingResponse
from work import client, critical_section

from dlm_client import AsyncClient

app, async_client = FastAPI(), AsyncClient()
gc.disable()  # so that the test decides which thread collects


@app.get("/work")
def work(key: str):
    return {"token": critical_section(key)}


@app.get("/async-work")
@async_client.locked("{key}")
async def async_work(key: str):
    return {"token": (await async_client.get(key)).holders[0].token}


@app.get("/download")
def download(key: str):
    def chunks():
        with client.lock(key):
            while True:
                yield b"x" * 1000
                time.sleep(0.01)

    return StreamingResponse(chunks())


@app.get("/async-download")
async def async_download(key: str):
    async def chunks():
        async with async_client.lock(key):
            while True:
                yield b"x" * 1000
                await asyncio.sleep(0.01)

    return StreamingResponse(chunks())


@app.get("/collect")
def collect():
    """Run the collector on the client's thread, as any allocation there can."""

    async def run(_):
        return gc.collect()

    return {"collected": client._runner.submit(run).wait()}
