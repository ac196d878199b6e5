# Functions shared by the cases. `$j` is the id of the job that was submitted last. Jobs are named after their case.

# Submits a job, and ends the case if that fails.
submit() { j=$(sbatch --parsable -J "$CASE" "$@") || exit; }

# Waits until a command succeeds.
await() { until eval "$1" > /dev/null 2>&1; do sleep 0.3; done; }

# Waits until the job has ended.
ended() { await 'queued=$(squeue -h -j $j) && [ -z "$queued" ]'; }

# Waits until accounting knows all about the job and its $1 elements. In Slurm that takes seconds.
accounted() { await "[ \$(sacct -X -n -P -j $j -o JobName,State | grep -cE '^$CASE\|(COMPLETED|FAILED|CANCELLED|TIMEOUT)') = ${1:-1} ]"; }

# Drops Slurm's intermittent messages, and messages about its configuration.
plain() { grep -vE 'step creation|Step created|waiting for resources|been allocated|cpu binding|Force Terminated|_handle_signal'; }

# Runs a job and prints its output.
job() { submit -o out "$@"; ended; plain < out; }

# Makes job.sh of standard input.
script() { { echo '#!/bin/bash'; cat; } > job.sh; }

# Prints the fields $1 of the job and its $2 elements.
account() { accounted "$2"; sacct -X -n -P -j "$j" -o "$1" | ids; }

# Replaces the job's id by J, where it begins a line or a field. The end of a range is no id.
ids() { sed -E "s/(^|[=:|]|[^0-9]-)$j([^0-9A-Z]|$)/\1J\2/g"; }

# Prints whether a command succeeds.
try() { if "$@" > /dev/null; then echo accepted; else echo failed; fi; }

# Prints Slurm's message about the end of a job, without the time.
notice() { grep -o '\*\*\* JOB.*' "$1" | sed -E "s/ AT [^ ]+//; s/JOB $j /JOB J /"; }

# A script for steps, which prints how many of its kind run at the same time.
counter() { echo 'touch at.$$; sleep 1; ls at.* | wc -l; sleep 1; rm at.$$' > count.sh; }

# Makes ./show, which prints the environment variables SLURM_$1, SLURM_$2... on one line. It expands node lists.
reporter() {
  cat > show <<'.'
#!/bin/bash
for name; do
  variable=SLURM_$name; value=${!variable-unset}
  [[ $name = *NODELIST ]] && value=$(scontrol show hostnames "$value" | paste -sd,)
  line+=" $name=$value"
done
echo "$SLURMD_NODENAME$line"
.
  chmod +x show
}

# Makes ./where, which runs a step with the given options and prints the node of each task by rank.
locator() {
  cat > where <<'.'
#!/bin/bash
set -o pipefail
echo srun "$@" = $(srun -l "$@" printenv SLURMD_NODENAME 2>> where.err | sort -n | sed 's/.*: //' || echo failed)
.
  chmod +x where
}

# Builds ./hello, in which each MPI rank prints its number and the sum of all.
hello() {
  "mpicc.${1-openmpi}" -o hello -x c - <<'.'
#include <mpi.h>
#include <stdio.h>
#include <unistd.h>
int main() {
  int rank, size, sum;
  MPI_Init(0, 0);
  MPI_Comm_rank(MPI_COMM_WORLD, &rank);
  MPI_Comm_size(MPI_COMM_WORLD, &size);
  MPI_Allreduce(&rank, &sum, 1, MPI_INT, MPI_SUM, MPI_COMM_WORLD);
  printf("rank %d of %d, sum %d\n", rank, size, sum);
  // Over TCP, Debian's MPICH often hangs if it ends right after a message.
  usleep(500000);
  return MPI_Finalize();
}
.
}
