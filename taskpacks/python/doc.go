// Package python runs packs that are written in Python.
//
// A pack is a folder of Python modules. Open imports it in a separate process to find its tasks.
// Worker processes (see package process) then import it once and run one call after the other. The
// pack's code never runs in the node's process.
//
// A pack can define tasks in two ways. New packs use a decorator:
//
//	from pytasks import task
//
//	@task(timeout="30s", max_attempts=3)
//	def area(width: float, height: float = 1.0) -> float:
//	    return width * height
//
// Packs for the old pytasks, written in Python, define init(celery_app, **global_decorators) in
// main.py or __init__.py, which creates tasks with @celery_app.task. They do not need Celery.
//
// If a pack has a requirements.txt, its packages are installed into a virtual environment. Packs
// with the same requirements share one. environment.go finds it, and build.go builds it with the
// steps in installer.py and the operator's settings for pip and uv from settings.go.
// A pack with a taskpacks.Environment gets the packages of the machine that has sent it instead: see shipped.go,
// and platform.go for a machine of another platform.
//
// The folder runner has the part that runs inside the interpreter, Python 3.8 or later. This
// package checks the arguments with Spec.Check. The runner converts them to the annotated types,
// and results to JSON. It imports a pack with runner/base/modules.py, and shares some modules with
// the package in client/pytasks:
//
//	_values/plain.py        values as JSON
//	_values/exceptions.py   exceptions as JSON
//	_source/discovery.py    the files of a pack that define tasks
//	_source/decorators.py   the decorators around @task
//	_program/workdir.py     the working directory of a script
//
// Start reading in pack.go, then in runner/__main__.py.
package python
