"""Sends the environment of this Python to the cluster, for environment="local".

An environment is a list of parts. Each has one package: a tar file, and its large files as they are. All are named by
their SHA-256. The list is a file in the archive of a script or pack, so another environment means another release.

    setting.py      decides whether a program sends its environment
    prefixes.py     the folders of this Python, and which of them go whole
    installed.py    finds the installed distributions and their files
    editable.py     finds those that are outside of site-packages
    from_folder.py  on a node, imports them from the caller's folder
    conda.py        reads conda's packages
    interpreter.py  the part with Python itself
    activation.py   the variables of the environment
    parts.py        reads the files of a part, and remembers their digests
    metadata.py     what a node and selection.py must know about a distribution
    selection.py    chooses among the packages of a Python that does not go whole
    contents.py     gives each file to a part, and writes the list
    fetch/          gets packages and a Python for nodes of other platforms
    model_names.py  finds the cached models that a program names; they go along whatever the option says
    models.py       reads their files, and writes their list
    sending.py      uploads what the cluster lacks
    progress.py     shows how far all that is
    command.py      does the same for the command line
    versions.py     says what differs for a program that uses the packages of the nodes

taskpacks.Environment is the list on the node's side, and shipped.go builds the environment from it."""
