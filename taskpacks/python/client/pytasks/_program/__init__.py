"""Decides which code and which variables of a program reach the worker.

Code travels as source, in a script (see script.py). A worker imports it, but the import does not give it what the
caller has computed since: options from the command line, or values that the main block has changed. So a call also
carries the global variables that its functions use.

    extraction.py   takes definitions out of a notebook, or out of a script that must not run
    reach.py        finds the variables that a function uses, and texts.py those that it only names in a text
    origins.py      finds out what the import makes a variable of, and what may change it later
    classifier.py   decides whether a variable travels, or the worker proves that its own is equal
    constants.py    proves by the source that a variable needs neither
    comparison.py   computes the digest for the worker's proof, and expected.py checks it there
    memos.py        reads and fills the caches of functions, and places.py finds the objects among their arguments
    pickling.py     copies values and functions
    values.py       says what a variable holds, and what variables have in common
    options.py      reads and sets the options of libraries
    loader.py, state.py and laptop.py are the worker's side

_executor/program.py puts these together for an Executor, whose variables are pickled. _calls/settings.py does so for
@task, whose variables are data where they can be."""
