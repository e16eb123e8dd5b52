// Package options tests that each row of wire.TaskOptions works in every place that it names.
package options
