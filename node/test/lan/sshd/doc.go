// Package sshd gives the hosts of package lan an unprivileged account, and the real OpenSSH.
//
//	site := sshd.New(t)
//	a, laptop := site.Account(network.Add("a")), site.Account(network.Add("laptop"))
//	a.Serve()
//	laptop.Install(harness.Program(t), "bin/pytasks")
//	laptop.Run("ssh", "ann@a", "hostname")
//
// The account is ann, with the home folder /home/ann. It exists only in the mount namespace of each command, which
// also has the host's own /home, /tmp, /run and /var/spool. So the account cannot see the test's temporary files,
// and cannot reach the systemd or the cron of the real machine. All accounts of a site share one key, know the host
// key, and have each server's name in ~/.ssh/config.
package sshd
