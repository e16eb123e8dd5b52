"""Brings what calls and programs have written into the user's folder, without losing anything that is there.

    disk.py, writers.py     what the folder has now
    plan.py                 what becomes of each change
    apply.py                the only code that changes the folder
    history.py, undo.py     what it has replaced, and how that comes back
    merge.py                joins those, and keeps both versions after a conflict
    calls.py, programs.py   what is special about a call of a named run, and about a submitted program
    overwrite.py            and about `exec --overwrite`"""
