"""The machines that loops are compiled for, and the stages that turn a loop's source into their code.

    target          `Target`, whose features the code generators ask for
    native          this machine's CPU, and its variants
    webassembly     browsers
    gpus            OpenCL devices and NVIDIA's GPUs
    pipes           balances a loop between the two integer pipes of an NVIDIA GPU
    ptx             compiles a GPU's loop for the CUDA driver, with NVRTC
    compile_cache   keeps compiled code in files, and loads native code

Nothing here knows a hash or a puzzle.
"""
