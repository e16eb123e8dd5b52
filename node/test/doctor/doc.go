// Package doctor tests `pytasks doctor` on machines that the tests break in one way at a time.
package doctor
