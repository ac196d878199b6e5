#!/bin/sh
# zg run --nodes 2 ./mpi.sh
# mpirun finds the members by itself, and starts one rank for each of their CPUs.
exec mpirun python -c '
import socket
from mpi4py.MPI import COMM_WORLD as world

total = world.reduce(sum(n * n for n in range(world.rank, 1000, world.size)))
machines = world.gather(socket.gethostname())
if world.rank == 0:
    print("sum of squares:", total)
    print("machines:", len(set(machines)))
'
