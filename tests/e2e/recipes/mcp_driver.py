"""Calls tools again under their keys with the `mcp` package and the page's hook, and prints what came of each case."""

import contextlib
import json
import sys
from collections.abc import AsyncIterator
from typing import Any

import anyio
import httpx2
from mcp import Client, MCPError
from mcp.client.streamable_http import streamable_http_client
from mcp_types import ElicitResult

address, hook = sys.argv[1:]
page: dict[str, Any] = {}
exec(hook, page)  # noqa: S102
questions = []


async def confirm(_context: Any, question: Any) -> ElicitResult:
    questions.append(question)
    return ElicitResult(action="accept", content={})


async def ignore_progress(*_progress: Any) -> None:
    """Asking for progress makes the server answer with a stream."""


@contextlib.asynccontextmanager
async def connect(form: str, mode: str) -> AsyncIterator[tuple[Client, httpx2.AsyncClient]]:
    hooks = {"request": [page["add_key"]]}
    async with httpx2.AsyncClient(headers={"x-account-id": "alice"}, event_hooks=hooks, trust_env=False) as http:
        transport = streamable_http_client(f"http://{address}/mcp?{form}", http_client=http)
        async with Client(transport, mode=mode, elicitation_callback=confirm) as client:
            yield client, http


async def call(client: Client, tool: str, order: str, key: str) -> str:
    page["key"].set(key)
    try:
        return (await client.call_tool(tool, {"order": order}, 20, ignore_progress)).content[0].text
    except MCPError as error:
        return f"error {error.code}"


async def call_again(form: str, mode: str, tool: str) -> dict[str, Any]:
    order = f"{form}-{mode}-{tool}"
    questions.clear()
    async with connect(form, mode) as (client, _):
        answers = [await call(client, tool, order, order) for _ in range(2)]
    async with connect(form, mode) as (client, _):
        runs = await call(client, "count", order, "")
        answers += [await call(client, tool, argument, order) for argument in (order, "another")]
    return {"order": order, "answers": answers, "runs": runs, "questions": len(questions)}


async def call_in_a_new_session() -> dict[str, Any]:
    order, sessions = "session", []

    async def note_session(response: httpx2.Response) -> None:
        sessions.append(response.headers.get("mcp-session-id"))

    async with connect("json", "legacy") as (client, http):
        http.event_hooks["response"].append(note_session)
        await call(client, "count", order, "")
        await http.delete(f"http://{address}/mcp?json", headers={"mcp-session-id": next(filter(None, sessions))})
        answers = [await call(client, "pay", order, order)]
    async with connect("json", "legacy") as (client, _):
        answers += [await call(client, "pay", order, order) for _ in range(2)]
        return {"answers": answers, "runs": await call(client, "count", order, "")}


async def main() -> None:
    cases = [("auto", "pay"), ("legacy", "pay"), ("auto", "confirm_and_pay")]
    again = [await call_again(form, *case) for form in ("json", "stream") for case in cases]
    print(json.dumps({"again": again, "session": await call_in_a_new_session()}))


anyio.run(main)
