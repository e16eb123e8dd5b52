"""Fetches what nodes of another platform need instead of this machine's compiled code, so that they need no index.

    target.py   the platforms to fetch for
    store.py    keeps what was fetched in the user's cache
    uv.py       finds uv, and runs it with the user's settings for indexes
    wheels.py   the wheels of this machine's versions, and of what they require only on the nodes
    solver.py   solves a conda environment with the user's conda, mamba or micromamba
    builds.py   puts those and a Python together

taskpacks.Build is the result on the node's side. A node tries its own index for what is lacking there."""
