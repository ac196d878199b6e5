"""A stand-in for `nvidia-smi`, whose GPUs a test can fill."""

MEMORY_MIB = 24_000
NVIDIA_SMI = """#!/bin/sh
[ -e {state}.broken ] && exec sh {state}.broken
while read -r n used; do
    if [ "$1" = -q ]; then
        printf 'GPU 0:%s\\n  Product Name : A100\\n  GPU UUID : GPU-%s\\n  Minor Number : %s\\n' \\
            $n $n $n
    else
        echo "GPU-$n, $used, {memory}"
    fi
done < {state}
"""


class SimulatedGpus:
    """Gives a machine the GPUs `GPU-0`, `GPU-1`, ..., with `used` MiB of each in use.

    They have no device files, so `CUDA_VISIBLE_DEVICES` shows these UUIDs to a chunk.
    """

    def __init__(self, machine, used):
        self._state = machine.bin / "gpus"
        self.fill(used)

        program = machine.bin / "nvidia-smi"
        program.write_text(NVIDIA_SMI.format(state=self._state, memory=MEMORY_MIB))
        program.chmod(0o755)
        # This directory is in the PATH that sshd sets, and has nothing that a test needs.
        machine.root.ok(f"mount -t tmpfs -o mode=755 gpus /usr/games && cp {program} /usr/games")

    def fill(self, used):
        """Sets the used memory of each GPU, in MiB. A worker notices it within a few seconds."""
        new = self._state.with_suffix(".new")
        new.write_text("".join(f"{number} {mib}\n" for number, mib in enumerate(used)))
        new.chmod(0o644)
        new.rename(self._state)

    def break_driver(self, script):
        """Makes `nvidia-smi` run this shell script instead."""
        self._state.with_suffix(".broken").write_text(script)
