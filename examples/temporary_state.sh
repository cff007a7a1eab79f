# Sourced by the scripts beside it, to leave your own state and grid alone: zlb.drivers.temporary_state for a shell.
# At the end, it stops the processes in $started and deletes the directory $state.
state=$(mktemp -d) || exit
started=
trap 'kill $started 2>/dev/null; wait; rm -r "$state"' EXIT
trap 'exit 130' HUP INT TERM

for variable in $(env | sed -n 's/^\(ZLB_[A-Z0-9_]*\)=.*/\1/p'); do
    unset "$variable"
done
export ZLB_STATE_DIR="$state/zlb" XDG_STATE_HOME="$state" ZLB_KERNEL_DIR="$state/kernels" ZLB_STORE_DIR="$state"
