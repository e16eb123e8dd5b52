"""Sends the program's folder along with its calls, and brings back what they write.

node/internal/folders is the other side, and node/internal/folders/DECISIONS.md has the reasons. Paths are relative to
the folder, with slashes, unless a name says otherwise.

    option.py                   which folder a call gets
    folder.py                   joins the rest
    data.py                     the folders that calls only read
    command.py                  the same for `pytasks exec`
    rules.py, scan.py, watch.py what goes along, and what has changed
    index.py, reader.py         what the files contain
    locks.py                    how to open them while a program has locked them
    blocks.py, format.py        in which form it travels
    link.py, sender.py          the versions in a cluster
    receiver.py, staging.py     what calls have written, on its way here
    merging/, journal.py        how it enters the folder, also in a run that starts again
    reuse.py, timeline.py       whether the result of an earlier start fits the files"""
