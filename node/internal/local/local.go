// Package local has what a node and the clients on its machine must agree on, so that the user who
// runs the node needs no login.
package local

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
)

// FirstUser is the name of the user that a new cluster creates.
const FirstUser = "admin"

// PasswordFile contains the password of FirstUser. It is in the data directory of the node that
// created the user.
const PasswordFile = "admin-password"

// IsLoopback reports whether a host is a loopback address or localhost. Other names could resolve
// to any address.
func IsLoopback(host string) bool {
	ip := net.ParseIP(host)
	return host == "localhost" || ip != nil && ip.IsLoopback()
}

// MakeOwnDir creates a folder that only this user can access. If it exists, it must pass CheckOwnDir.
func MakeOwnDir(dir string) error {
	if err := os.MkdirAll(filepath.Dir(dir), 0o700); err != nil {
		return err
	}
	if err := makePrivateDir(dir); err != nil && !os.IsExist(err) {
		return err
	}
	return CheckOwnDir(dir)
}

// CheckOwnDir returns an error for a folder that other users can access or may have created.
func CheckOwnDir(dir string) error {
	info, err := os.Lstat(dir)
	if err != nil {
		return err
	}
	if !info.IsDir() || !isPrivate(dir, info) {
		return fmt.Errorf("%s must be a folder that only this user can access", dir)
	}
	return nil
}
