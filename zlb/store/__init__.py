"""The files that a machine keeps by their content, so that a byte crosses a link once.

    STORE/                  private to the account; `place.py` chooses it
        space-KEY/          one for each submitter: `space.py`
            DIGEST          an entry: `digests.py`
            DIGEST.part     the beginning of one, where a transfer resumes: `incoming.py`
            trees/NAME/     a directory that workers have unpacked, with a `lock` and notes for `tree_usage.py`

There is no index, so any number of processes can use a store, and be killed at any point. A pin is a hard link in its
holder's directory: it ends with its holder, and outlives the entry. `entry_states.py` lists the states of an entry.
`seals.py` says when one can be used without hashing it, and `upkeep.py` evicts by the rules of
`protocols/store/eviction.py`. `lending.py` gives items links to an entry, and `moves.py` hands it to a writer.

`versions.py` and `signature_trust.py` tell whether a user's file is unchanged. `file_memory.py` recalls its digest.

A file is one entry, not content-defined chunks, so that calls can get a link to it. A small change sends it again.
`zlb run --send {} --return {}.gz 'gzip -k {}' ::: a` moves the bytes as follows. W is a full write, H a full hash, and
each row is a thread.

SUBMITTER                                             PEER
zlb-digests  H  a's BLAKE3, unless it is remembered
zlb-grid        BlobCached(digest) ═════════════════► zlb-inputs     pins the entry, if the store has it
                serves a from where it lies ════════► reactor     W  appends the segments: store/incoming.py
                                                      zlb-inputs  H  verifies and seals it: now an entry
                                                      worker         links or copies it into the private directory
                                                      gzip        W  writes a.gz, which the worker links to its result
zlb-grid     W  writes a.gz beside the store ◄═══════ reactor        sends the result in pieces
zlb-outputs     renames it into place                 zlb-keep    H  makes a.gz an entry, for a next stage

With `--detach`, the keeper takes the submitter's place. A job's folder has the only copy of its inputs, and of its
results until they are collected. So an item never gets a link to such an input, and a keeper on the user's own machine
copies a result into place.
"""
