package tunnel

import (
	"cmp"
	"context"
	"errors"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"time"
)

const (
	masterTimeout = 3 * time.Second // for one round trip through a ControlMaster
	maxHops       = 8
)

var (
	// unattended are the options of each ssh in a tunnel.
	unattended = []string{"-oBatchMode=yes", "-oControlMaster=no", "-oControlPersist=no", "-oPermitLocalCommand=no",
		"-oRemoteCommand=none", "-oTunnel=no", "-oLogLevel=INFO"}

	lastJump   = regexp.MustCompile(`^(?:(.*),)?(?:(.*)@)?\[?(.+?)]?(?::(\d+))?$`)
	plainProxy = regexp.MustCompile(`^ssh(?:\.exe)? ([\w @.:/=,+-]*)-W ['"[]*%h]?:%p['"]?([\w @.:/=,+-]*)$`)
)

// route is the way to a host at this moment.
type route struct {
	args       []string // of ssh, up to the destination
	logins     []string // as user@host:port, from the destination back to this machine or a live ControlMaster
	endMasters []string // a command for each ControlMaster that does not answer
	canListen  bool     // -L would neither change a ControlMaster nor start the user's own forwardings
	needsGuard bool     // some ssh on the way may run without BatchMode
}

// findRoute gives the forced options to the ssh with these args, and to that of each jump host.
func findRoute(ctx context.Context, forced, args []string, hops int) (route, error) {
	var r route
	var jump []string
	args = slices.DeleteFunc(slices.Clone(args), func(arg string) bool { return arg == "-q" })
	if i := slices.Index(args, "-J"); i >= 0 && i+1 < len(args) { // ssh refuses -J beside a ProxyCommand
		args[i], args[i+1] = "-o", "ProxyJump="+args[i+1]
	}
	show := exec.CommandContext(ctx, program(), append([]string{"-GT"}, args...)...)
	show.Stdin = strings.NewReader("") // with NUL instead of a pipe, the older ssh of Windows hangs
	out, err := show.Output()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.ExitCode() != 255 { // a wrapper that lacks -G
		return route{args: slices.Concat(forced, args), logins: args[len(args)-1:], needsGuard: true}, nil
	} else if ok {
		return r, &Error{cmp.Or(strings.TrimSpace(string(exit.Stderr)), err.Error()), checkConfig}
	} else if err != nil {
		return r, cmp.Or[error](ctx.Err(), &Error{err.Error(), "install the OpenSSH client"})
	} else if hops > maxHops {
		return r, &Error{"the jump hosts form a loop", checkConfig}
	}
	config := map[string]string{}
	for line := range strings.Lines(string(out)) {
		key, value, _ := strings.Cut(strings.TrimSpace(line), " ")
		config[key] = value
	}
	own, isMasterDead := slices.Clone(forced), false
	if !hasMasters {
		own = append(own, "-oControlPath=none") // a configuration that was copied from Linux would end ssh
	} else if config["controlpath"] != "" {
		shared := append([]string{"-oControlMaster=no", "-oProxyCommand=false"}, args...) // cannot log in
		probe := route{args: slices.Concat(unattended, shared, []string{"exit"})}.start("-Tax", "-oClearAllForwardings=yes")
		err := probe.wait(ctx, masterTimeout)
		if probe.Close(); err == nil {
			return route{args: append(own, shared...)}, nil
		}
		isMasterDead = errors.Is(err, errSilent)
	}
	if m := plainProxy.FindStringSubmatch(config["proxycommand"]); m != nil {
		jump = strings.Fields(m[1] + m[2])
	} else if m := lastJump.FindStringSubmatch(config["proxyjump"]); m != nil {
		for i, arg := range args {
			if file, ok := strings.CutPrefix(arg, "-F"); ok && i+1 < len(args) {
				jump = []string{"-F", cmp.Or(file, args[i+1])}
			}
		}
		for _, option := range [][]string{{"-J", m[1]}, {"-l", m[2]}, {"-p", m[4]}, {"--", m[3]}} {
			if option[1] != "" {
				jump = append(jump, option...)
			}
		}
	}
	if r.needsGuard = config["proxycommand"] != ""; jump != nil {
		if r, err = findRoute(ctx, forced, jump, hops+1); err != nil {
			return r, err
		}
		proxy := "-oProxyCommand=" + quote(program()) + " -oClearAllForwardings=yes -W " + quote("[%h]:%p")
		for _, arg := range r.args {
			proxy += " " + quote(strings.ReplaceAll(arg, "%", "%%"))
		}
		own = append(own, proxy, "-oProxyUseFdpass=no")
	}
	if isMasterDead {
		own = append(own, "-oControlPath=none")
		r.endMasters = slices.Insert(r.endMasters, 0, "ssh -O exit "+config["user"]+"@"+cmp.Or(config["host"], config["hostname"]))
	}
	r.args = append(own, args...) // ssh uses the first value of each option
	r.logins = slices.Insert(r.logins, 0, config["user"]+"@"+config["hostname"]+":"+config["port"])
	r.canListen = config["localforward"]+config["remoteforward"]+config["dynamicforward"] == ""
	return r, nil
}

// command returns an ssh without a terminal. askpass is a program that may answer its questions, or "".
func (r route) command(ctx context.Context, askpass string, options ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, program(), slices.Concat(options, r.args)...)
	if detach(cmd); r.needsGuard || askpass != "" {
		guard(cmd, askpass)
	}
	return cmd
}

// Command returns an ssh that runs a command on a host. ctx bounds only this call, which takes three seconds for each
// dead ControlMaster. With hasTerminal, ssh asks its questions there. Otherwise it gets no Ctrl-C, and only the user's
// own SSH_ASKPASS can answer. Run it with [Start].
func Command(ctx context.Context, options []string, destination, command string, hasTerminal bool) (*exec.Cmd, error) {
	askpass := usersAskpass()
	forced := []string{"-x", "-oClearAllForwardings=yes", "-oRemoteCommand=none"}
	if !hasTerminal && askpass == "" {
		forced = append(forced, "-oBatchMode=yes")
	} else if !hasTerminal {
		forced = append(forced, "-oNumberOfPasswordPrompts=1") // a program would repeat a wrong one
	}
	r, err := findRoute(ctx, forced, slices.Concat(options, []string{"--", destination}), 0)
	if err != nil {
		return nil, err
	}
	if r.args = append(r.args, command); hasTerminal {
		return exec.Command(program(), r.args...), nil
	}
	return r.command(context.Background(), askpass), nil
}
