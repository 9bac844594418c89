"""A grpcio shop that ends each call with UNAVAILABLE.

Its arguments are its address, and a file in which it notes the key of each call.
"""

import sys
import time
from concurrent.futures import ThreadPoolExecutor

import grpc


def create(_request: bytes, context: grpc.ServicerContext) -> None:
    metadata = dict(context.invocation_metadata())
    with open(sys.argv[2], "a", encoding="utf-8") as runs:
        print(metadata["idempotency-key"], file=runs)

    if metadata["x-service"] != "busy":
        # The response begins at once, and only its status is late.
        context.send_initial_metadata(())
        time.sleep(3)
    context.abort(grpc.StatusCode.UNAVAILABLE, "the ledger is down")


methods = {"Create": grpc.unary_unary_rpc_method_handler(create)}
handler = grpc.method_handlers_generic_handler("payments.v1.Payments", methods)
server = grpc.server(ThreadPoolExecutor(max_workers=8), handlers=[handler])
server.add_insecure_port(sys.argv[1])
server.start()
server.wait_for_termination()
