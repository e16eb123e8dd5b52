// Package remembered keeps the clusters that a user has made with `pytasks up` or joined with `pytasks login`, and
// connects to them. store.go has the files and the choice of one, and dial.go the connections. The Python client does the
// same in _transport/remembered.py and _transport/dial.py; change both together.
//
// Each cluster is a file clusters/NAME.json in $XDG_CONFIG_HOME/pytasks, and the file "current" has the name of one.
// The default is %APPDATA% on Windows, and ~/.config elsewhere. If the variable for that is missing too, the system
// says where the user's folder is. macOS does not use ~/Library: clients of 0.4.0 in other environments read and write
// ~/.config, and two places would give them different current clusters. git and gh also use ~/.config there.
//
// A client trusts only the cluster's own authority, and checks a fixed name instead of the node's address. So the same
// certificate works at every address of a node, and through SSH.
package remembered
