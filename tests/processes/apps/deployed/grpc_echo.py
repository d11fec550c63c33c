"""A gRPC server on the peer `server`, and a client with deadlines on each other peer."""

import os
import time
from concurrent.futures import ThreadPoolExecutor

import grpc

if os.environ["PEER"] == "server":
    server = grpc.server(ThreadPoolExecutor(2))
    methods = {"Upper": grpc.unary_unary_rpc_method_handler(lambda text, _: time.sleep(len(text) / 10) or text.upper())}
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("Echo", methods)])
    server.add_insecure_port("0.0.0.0:5000")
    server.start()
    server.wait_for_termination()
time.sleep(1)
upper = grpc.insecure_channel("server:5000").unary_unary("/Echo/Upper")
for text in (b"short", b"much too long"):
    try:
        print(upper(text, timeout=1).decode())
    except grpc.RpcError as error:
        print(error.code().name)
