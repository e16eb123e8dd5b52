// Package djangotasks tests the backend for django.tasks with a real node.
//
// PYTASKS_TEST_PYTHON chooses the Python of the node and of its callers. It must have Django 6.
package djangotasks
