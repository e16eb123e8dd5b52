// Package winssh stands in for the ssh.exe of Windows, in tests under Wine.
//
// The ssh.exe here passes its arguments and streams over loopback to the real OpenSSH client of Linux, which ends when
// that connection does. Wine 8 sometimes keeps the sockets of a killed program open, so only the end of ssh.exe is
// certain. It follows the source of Win32-OpenSSH 9.8 in these points:
//
//   - A ProxyCommand goes to CreateProcess, without a shell. A LocalCommand goes to cmd.exe. Both run under Wine.
//   - A ControlPath and ProxyUseFdpass are errors. So is NUL as the input, on which older versions hang.
//   - The lines of -G end with CRLF.
//   - A question goes to SSH_ASKPASS only if SSH_ASKPASS_REQUIRE asks for that. Otherwise it waits, as on a console at
//     which nobody types.
//
// It cannot show how the real one handles pipes, consoles, Ctrl-C, its agent, or the ACLs of keys.
package winssh
