"""Moves large data between nodes: in pieces, from several neighbours at once, and resuming after a break.

bulk_data.py          asks for pieces and serves them, from memory or from a `shared_files.py` on disk
source_patience.py    when to stop waiting for other peers, and return to the source
file_fetches.py       the files that one run needs, in order and within a window
"""
