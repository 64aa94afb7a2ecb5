"""gRPC's generated clients, with which tests call a node as another program would. `python -m tools.grpc_code` writes them."""
