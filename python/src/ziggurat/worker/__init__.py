"""The code that runs calls on a worker. It is sent with each job, as the package `zg_worker`.

So it imports only the standard library, cloudpickle and itself. `supervisor.py` is the program of
an executor's chunk, and `single.py` is the program of `spawn`.
"""
