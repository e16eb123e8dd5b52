// Package celery tests applications that were written for Celery, with real nodes.
//
// PYTASKS_TEST_PYTHON chooses the Python of the nodes and of their callers, and so the versions of Celery and
// Django.
package celery
