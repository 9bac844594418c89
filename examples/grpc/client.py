"""Calls the service of server.py through port 10000."""

import argparse

import grpc
from google.protobuf.struct_pb2 import Struct


def method(channel: grpc.Channel, name: str) -> grpc.UnaryUnaryMultiCallable:
    return channel.unary_unary(f"/payments.v1.Payments/{name}", Struct.SerializeToString, Struct.FromString)


def pay(channel: grpc.Channel, key: str, amount: int, deadline: float) -> None:
    create, request = method(channel, "Create"), Struct()
    request.update({"amount": amount, "currency": "eur"})
    metadata = [("idempotency-key", key), ("x-account-id", "alice")]
    try:
        print(create(request, metadata=metadata, timeout=deadline)["id"])
    except grpc.RpcError as error:
        refusal = dict(error.trailing_metadata()).get("x-idempotency-refusal", "")
        print(error.code().name, refusal)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True)
    commands.add_parser("count")
    payment = commands.add_parser("pay")
    payment.add_argument("--key", required=True)
    payment.add_argument("--amount", type=int, required=True)
    payment.add_argument("--deadline", type=float, default=60, help="in seconds")
    arguments = parser.parse_args()
    with grpc.insecure_channel("127.0.0.1:10000") as channel:
        if arguments.command == "pay":
            pay(channel, arguments.key, arguments.amount, arguments.deadline)
        else:
            print("runs:", int(method(channel, "Count")(Struct())["runs"]))
