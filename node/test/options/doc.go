// Package options tests that each row of wire.OptionTable works in every place that it names.
package options
