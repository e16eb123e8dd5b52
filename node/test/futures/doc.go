// Package futures runs Python programs that pass futures as arguments against real nodes.
package futures
