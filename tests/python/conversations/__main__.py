"""Runs seeded conversations directly, through sidecars on one or two agents, and through an API gateway.

    python3 -m tests.python.conversations WEFT [--seed 7] [--count 1] [--protocol grpc] [--part random]

Clients and servers must observe the same behavior on every path, except as listed in `differences.py`. weft's
metrics must match what the clients observed. Needs nft. Exits with 1 if anything differs.
"""

import argparse
import asyncio
import os
import pathlib
import sys
import tempfile

from ..clients.mesh_requests import library
from ..harness import in_own_network
from .scenarios import PARTS, PROTOCOLS

LIBRARIES = {"grpc": "grpcio==1.80.0", "h11": "h11==0.16.0", "h2": "h2==4.4.1", "wsproto": "wsproto==1.3.2"}


def parse_arguments():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("weft", type=pathlib.Path)
    parser.add_argument("--seed", type=int, default=os.environ.get("WEFT_SEED", "0"), help="the first seed (WEFT_SEED)")
    parser.add_argument(
        "--count", type=int, default=os.environ.get("WEFT_COUNT", "60"), help="number of seeds (WEFT_COUNT)"
    )
    parser.add_argument("--protocol", nargs="+", choices=PROTOCOLS, default=PROTOCOLS)
    parser.add_argument("--part", nargs="+", choices=PARTS, default=PARTS)
    return parser.parse_args()


def main():
    arguments = parse_arguments()
    # With fork support, gRPC would log a message whenever a subprocess starts.
    os.environ["GRPC_ENABLE_FORK_SUPPORT"] = "0"
    # Install the libraries before entering the isolated network, and before importing the modules that need them.
    for name, package in LIBRARIES.items():
        library(name, package)
    in_own_network()
    from .comparison import compare_all
    from .mesh import start_cluster

    with (
        tempfile.TemporaryDirectory() as folder,
        start_cluster(pathlib.Path(folder), arguments.weft.resolve()) as cluster,
    ):
        failed = asyncio.run(compare_all(cluster, arguments))
    print(f"conversations: {failed} failed" if failed else "conversations: all passed")
    sys.exit(1 if failed else 0)


main()
