#!/bin/sh
# zg run --nodes 2 --on-each ./torchrun.sh
# torchrun gets its options for several nodes from environment variables.
exec torchrun --no-python python -c '
import socket
import torch
import torch.distributed as dist

dist.init_process_group("gloo")
total = torch.arange(dist.get_rank(), 1000, dist.get_world_size()).square().sum()
dist.all_reduce(total)

machines = [None] * dist.get_world_size()
dist.all_gather_object(machines, socket.gethostname())
if dist.get_rank() == 0:
    print("sum of squares:", total.item())
    print("machines:", len(set(machines)))
dist.destroy_process_group()
'
