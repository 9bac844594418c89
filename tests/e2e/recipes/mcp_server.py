"""A server of the `mcp` package whose tools count their payments. `?json` selects the app that sends no event stream."""

import contextlib
import sys
from collections import Counter
from typing import Any

import anyio
import uvicorn
from mcp.server.mcpserver import Context, MCPServer
from mcp_types import ElicitRequest, ElicitRequestFormParams, InputRequiredResult

payments: Counter[str] = Counter()


async def pay(order: str, ctx: Context) -> str:
    await ctx.report_progress(1)
    payments[order] += 1
    return f"payment {payments[order]} of {order}"


async def confirm_and_pay(order: str, ctx: Context) -> str | InputRequiredResult:
    if ctx.request_state:
        return await pay(order, ctx)
    await ctx.report_progress(0)
    question = ElicitRequestFormParams(message="Pay?", requested_schema={"type": "object", "properties": {}})
    return InputRequiredResult(input_requests={"sure": ElicitRequest(params=question)}, request_state="asked")


def count(order: str) -> str:
    return str(payments[order])


async def main() -> None:
    apps = {}
    async with contextlib.AsyncExitStack() as stack:
        for query in (b"json", b"stream"):
            server = MCPServer("shop")
            for tool in (pay, confirm_and_pay, count):
                server.add_tool(tool)
            apps[query] = server.streamable_http_app(json_response=query == b"json")
            await stack.enter_async_context(server.session_manager.run())

        async def app(scope: Any, receive: Any, send: Any) -> None:
            await apps[scope["query_string"]](scope, receive, send)

        await uvicorn.Server(uvicorn.Config(app, host="127.0.0.1", port=int(sys.argv[1]), lifespan="off")).serve()


anyio.run(main)
