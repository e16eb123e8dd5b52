// Package values tests the arguments and results of @task on real clusters. The tests are the Python
// programs in testdata, and the folders there are the packs that they call.
package values
