// Package install tests what docs/operate/install.md describes: the wheels and the sdist in empty virtual
// environments outside the checkout, `pytasks dev FILE`, and pytasks.local(). pip never uses an index
// other than a node of the test.
package install
