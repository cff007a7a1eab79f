"""The command line.

Commands only parse (`options/`), call a capability package and render (`output/`), so programs can do whatever a
command can. Slow imports happen inside functions, to keep `--help` and shell completion fast. Read `main.py` first,
then `commands/submit.py`.
"""
