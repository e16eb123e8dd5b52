// Package webpage runs the page of docs/guide/web.md in a real browser, on another origin than the cluster's.
package webpage
