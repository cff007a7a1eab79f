#!/bin/sh
# Convert a folder of WAV files to FLAC, on all cores or on your grid: examples/convert_audio.sh [--grid] FOLDER
#
# Each file travels to a machine that has `flac`, and its result comes back. Run the script again, and the checkpoint
# makes it convert only new, changed and failed files. With --grid, `zlb logs FOLDER/flac.db --failed` shows failures.
if [ "$1" = --grid ]; then
    shift
else
    . "$(dirname "$0")/temporary_state.sh"
fi
cd "${1:?name a folder of WAV files}" || exit

zlb run --send {} --return {.}.flac --checkpoint flac.db 'flac --silent --best {}' ::: ./*.wav
