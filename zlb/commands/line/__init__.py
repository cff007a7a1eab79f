"""Reads a command line: its quotes, words, placeholders, programs and paths. Nothing here runs a command."""
