"""The file protocol: requests with retries, and directories on top of numbered files.

Servers keep no open files, so a client recovers from a lost message by repeating its request; a reply cache keeps a
repeated mutation from running twice. Read `calls` first, then `directories`.
"""
