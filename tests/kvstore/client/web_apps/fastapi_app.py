"""A FastAPI program with a store for asyncio."""

import os

import fastapi

import kvstore

app = fastapi.FastAPI()
store = kvstore.connect_async(timeout=60)


@app.get("/get/{number}")
async def get(number: int) -> list[object]:
    item = await store.get(f"user/{number}")
    return [os.getpid(), item and item.text]


@app.get("/put/{number}")
async def put(number: int) -> list[object]:
    return [os.getpid(), (await store.put(f"order/{number}", f"paid {number}")).revision]
