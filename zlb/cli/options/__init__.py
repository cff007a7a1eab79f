"""Parses and validates command lines.

Option types turn text into values before a command runs, so mistakes exit with code 2 and name the option or
environment variable. Read `command.py` first, then `submit_options.py`.
"""
