"""The machines that loops are compiled for, and the stages that turn a loop's source into their code.

    target          `Target`, whose features the code generators ask for
    native          this machine's CPU, and its variants
    webassembly     browsers
    compile_cache   keeps compiled code in files, and loads native code

Nothing here knows a hash or a puzzle.
"""
