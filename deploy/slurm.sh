#!/usr/bin/env bash
#SBATCH --job-name=pytasks
#SBATCH --nodes=1
#SBATCH --ntasks=1
#
# A Slurm job that lends its allocation to a pytasks cluster, as one temporary node. For ten of them:
#
#   sbatch --array=1-10 --cpus-per-task=8 --mem=16G --time=4:00:00 slurm.sh --join head:7946 --secret-file FILE
#
# The arguments go to "pytasks start", and override those below. PYTASKS is the program, if it is not on the PATH.
set -euo pipefail

fail() {
	echo "slurm.sh: $*" >&2
	exit 2
}

[[ ${SLURM_JOB_ID:-} ]] || fail "this is a job script; submit it with sbatch"
((SLURM_JOB_NUM_NODES == 1)) || fail "a job uses only one machine; ask for more with --array instead of --nodes"
pytasks=$(command -v "${PYTASKS:-pytasks}") || fail "cannot find ${PYTASKS:-pytasks}; set PYTASKS to the program's path"

flags=(--name "${SLURMD_NODENAME:0:50}-$SLURM_JOB_ID" --cpus "$SLURM_CPUS_ON_NODE" --gpus "${SLURM_GPUS_ON_NODE:-0}")

# A job that another job has submitted inherits that one's variables, unless Slurm has a new value for them. So ask
# Slurm about this job. The user's defaults for squeue could hide it, and the id of an array selects all of its jobs.
unset "${!SQUEUE_@}"
job=$SLURM_JOB_ID
[[ ${SLURM_ARRAY_JOB_ID:-} != "$job" ]] || job+=_$SLURM_ARRAY_TASK_ID

# In MiB. With 0, the job may use the whole machine. The smallest variable counts only if Slurm gives no answer.
memory=0
for size in "${SLURM_MEM_PER_NODE:-0}" $((${SLURM_MEM_PER_CPU:-0} * SLURM_CPUS_ON_NODE)) \
	$((${SLURM_MEM_PER_GPU:-0} * ${SLURM_GPUS_ON_NODE:-0})); do
	memory=$((size > 0 && (memory == 0 || size < memory) ? size : memory))
done
allocated=$(squeue --noheader --noconvert --jobs "$job" --Format tres-alloc:500)
if ((memory > 0)) && [[ $allocated =~ (^|,)mem=([0-9]+)([MGT]) ]]; then
	declare -A mib=([M]=1 [G]=1024 [T]=1048576)
	memory=$((BASH_REMATCH[2] * ${mib[${BASH_REMATCH[3]}]}))
fi
if ((memory > 0)); then
	flags+=(--memory "$((memory > 512 ? memory - 256 : memory / 2))MiB") # the rest is for the node itself
fi

left=$(squeue --noheader --jobs "$job" --format %L)
if [[ $left =~ ^(([0-9]+)-)?(([0-9]+):)?([0-9]+):([0-9]+)$ ]]; then
	days=10#0${BASH_REMATCH[2]} hours=10#0${BASH_REMATCH[4]} minutes=10#${BASH_REMATCH[5]} seconds=10#${BASH_REMATCH[6]}
	flags+=(--time-limit "$((((days * 24 + hours) * 60 + minutes) * 60 + seconds - 5))s") # loading the program takes time
elif [[ $left != UNLIMITED ]]; then
	fail "cannot read the job's remaining time: squeue printed \"$left\""
fi

# The node makes its data directory in TMPDIR. The submitter's folders may exist only on the login machine.
export TMPDIR=${SLURM_TMPDIR:-${TMPDIR:-/tmp}}
[[ -d $TMPDIR ]] || TMPDIR=/tmp
unset XDG_RUNTIME_DIR

echo "slurm.sh: this allocation gives ${flags[*]}"

# After scancel, Slurm waits for KillWait, which is 30 s by default, before it kills the node.
exec "$pytasks" start --temporary --idle-exit "${PYTASKS_IDLE_EXIT:-5m}" --drain-timeout "${PYTASKS_DRAIN_TIMEOUT:-15s}" \
	"${flags[@]}" "$@"
