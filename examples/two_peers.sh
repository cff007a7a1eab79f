#!/bin/sh
# Two peers on this machine share a search; whichever port is free will do.
bin=$(dirname "$(readlink -f "$0")")/../bin
"$bin/zlb" --version >/dev/null || exit  # In a new clone, this shows the progress of the installation.
. "$bin/../examples/temporary_state.sh"

start_peer() { # NAME [OPTION...]; sets $endpoint to where it listens
    name=$1
    shift
    # Show its errors, but not its hint on how to submit a search: this script does that.
    mkfifo "$state/$name.err" || exit
    grep --line-buffered -v 'waiting for work' <"$state/$name.err" >&2 &
    "$bin/zlb-peer" --listen 'tcp://127.0.0.1:*' --slots 1 "$@" >"$state/$name" 2>"$state/$name.err" &
    started="$started $!"
    until grep -qs 'listening on' "$state/$name"; do
        if ! kill -0 $! 2>/dev/null; then
            echo "Peer $name did not start." >&2
            exit 1
        fi
        sleep 0.1
    done
    endpoint=$(sed -n 's/.* listening on \([^,]*\),.*/\1/p' "$state/$name")
    echo "Peer $name listens on $endpoint." >&2
}

start_peer A
one=$endpoint
start_peer B --peer "$one"
two=$endpoint

echo "They search for the first number whose SHA-256 ends in 20 zero bits." >&2
"$bin/zlb-submit" --peer "$one" --peer "$two" --range '0:2**32' --difficulty 20 --lowest
