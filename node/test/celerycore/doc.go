// Package celerycore tests the transport, the result backend and the worker of pytasks.celery with real Celery. The
// tests are in Python, in testdata. Package celery tests options, schedules and a Django project.
//
// PYTASKS_TEST_PYTHON chooses the Python of the node and of its callers, and so the version of Celery.
package celerycore
