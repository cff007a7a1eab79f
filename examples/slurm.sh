#!/bin/bash
# Runs a peer on each node of a Slurm job. Each ends when it has had nothing to do for a minute, and so does the job.
#
#   zlb grid create                                      # once, on a machine that the nodes reach; it stays a peer
#   zlb grid invite --own                                # there too
#   zlb grid join --state-dir ~/zlb-cluster 'zlb1:...'   # once, where the nodes can read that directory
#   sbatch --nodes 4 --time 8:00:00 slurm.sh             # as often as there is work
#
# The whole cluster is one member of the grid, so Slurm never sees an invitation. Arguments are passed to zlb-peer.
# The nodes run the code of all the owner's machines. For one person's only, replace --trust-owner by --functions-from.
#
#SBATCH --job-name=zlb
#SBATCH --ntasks-per-node=1
#SBATCH --exclusive
#SBATCH --signal=B:USR1@120

member=${ZLB_MEMBER:-$HOME/zlb-cluster}
if [ ! -r "$member/grid.json" ]; then
    echo "$member is not a member of a grid: run zlb grid join --state-dir $member 'zlb1:...'" >&2
    exit 2
fi

# Each node works on a private copy of the keys. Its name is in the path, because TMPDIR may be shared too.
# The options keep a site's WaitTime and KillOnBadExit from ending the busy peers when the first one exits.
# Unlike dash, bash passes exported functions such as `module` on to the commands.
export STATE_PREFIX="${TMPDIR:-/tmp}/zlb-$SLURM_JOB_ID"
srun --wait=0 --kill-on-bad-exit=0 bash -c '
    export ZLB_STATE_DIR="$STATE_PREFIX-$SLURMD_NODENAME"
    mkdir -m 700 "$ZLB_STATE_DIR" || exit
    trap "rm -r \"\$ZLB_STATE_DIR\"" EXIT
    trap : TERM
    cp -p "$0/grid.json" "$0/curve.key" "$0/key.pem" "$ZLB_STATE_DIR" || exit
    zlb-peer --trust-owner --exit-when-idle "${ZLB_IDLE:-60s}" "$@" &
    echo $! >"$ZLB_STATE_DIR/pid"
    wait $! || wait $!
' "$member" "$@" &
peers=$!

# Two minutes before the time limit the peers stop taking calls. Only they get the signal, which would kill a call.
drain() {
    srun --overlap --wait=0 --kill-on-bad-exit=0 sh -c '
        pid=$STATE_PREFIX-$SLURMD_NODENAME/pid
        [ ! -e "$pid" ] || kill -s USR1 "$(cat "$pid")"
    '
}
trap drain USR1
wait $peers || wait $peers # a signal ends the first wait
