"""The gRPC service payments.v1.Payments, on port 50051. Its messages are Structs, so it needs no generated code."""

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import grpc
from google.protobuf.struct_pb2 import Struct

payments: list[Struct] = []


def create(request: Struct, _: grpc.ServicerContext) -> Struct:
    """Makes a payment at once, and answers after 3 seconds."""
    payments.append(request)
    reply = Struct()
    reply["id"] = f"pay-{len(payments)}"
    time.sleep(3)
    return reply


def count(_request: Struct, _: grpc.ServicerContext) -> Struct:
    reply = Struct()
    reply["runs"] = len(payments)
    return reply


if __name__ == "__main__":
    methods = {
        name: grpc.unary_unary_rpc_method_handler(handler, Struct.FromString, Struct.SerializeToString)
        for name, handler in [("Create", create), ("Count", count)]
    }
    server = grpc.server(ThreadPoolExecutor(), [grpc.method_handlers_generic_handler("payments.v1.Payments", methods)])
    server.add_insecure_port("127.0.0.1:50051")
    server.start()
    print("listening on 127.0.0.1:50051")
    with suppress(KeyboardInterrupt):
        server.wait_for_termination()
