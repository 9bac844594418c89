"""A FastAPI application. Its argument is its port."""

import asyncio
import sys
from collections.abc import AsyncIterator
from typing import Annotated, Any

import uvicorn
from fastapi import FastAPI, Form, Header, Request, UploadFile, WebSocket
from fastapi.responses import StreamingResponse

app = FastAPI()
runs = {"payments": 0, "uploads": 0}
ticks: asyncio.Queue[None] = asyncio.Queue()


@app.post("/api/payments", status_code=201)
async def pay(authorization: Annotated[str, Header()]) -> dict[str, Any]:
    runs["payments"] += 1
    return {"payment": runs["payments"], "authorization": authorization}


@app.post("/api/uploads", status_code=201)
async def upload(title: Annotated[str, Form()], file: UploadFile) -> dict[str, Any]:
    runs["uploads"] += 1
    return {"title": title, "size": file.size}


@app.get("/events")
async def events() -> StreamingResponse:
    async def stream() -> AsyncIterator[str]:
        for number in range(3):
            yield f"data: {number}\n\n"
            await ticks.get()

    return StreamingResponse(stream(), media_type="text/event-stream")


@app.get("/tick")
async def tick() -> dict[str, Any]:
    ticks.put_nowait(None)
    return {}


@app.get("/seen")
async def seen(request: Request) -> dict[str, Any]:
    headers = {name: ",".join(request.headers.getlist(name)) for name in request.headers}
    return {"scheme": request.url.scheme, "headers": headers}


@app.get("/runs")
async def count() -> dict[str, int]:
    return runs


@app.websocket("/echo")
async def echo(socket: WebSocket) -> None:
    await socket.accept()
    async for text in socket.iter_text():
        await socket.send_text(text)


uvicorn.run(app, host="127.0.0.1", port=int(sys.argv[1]))
