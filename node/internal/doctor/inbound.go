package doctor

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/memberlist"

	"pytasks/cluster"
	"pytasks/httpapi/wire"
)

const inboundCheck = "inbound"

const openPorts = "Open these ports in the firewalls, or correct --advertise. " +
	"If this machine can only connect out, as behind NAT, start the node with --temporary."

// askRunningNode reports what the running node knows about whether the others can connect to it.
func (d *doctor) askRunningNode(ctx context.Context) {
	host, port, _ := net.SplitHostPort(d.Node.HTTP)
	if host == "" || net.ParseIP(host).IsUnspecified() {
		host = "127.0.0.1"
	}
	url := "http://" + net.JoinHostPort(host, port) + "/readyz"
	if d.Node.HTTPTLSCert != "" {
		url = strings.Replace(url, "http", "https", 1)
	}
	switch problem, err := unreachableAt(ctx, url); {
	case err != nil:
		d.say(inboundCheck, Skipped, "", "the running node does not answer at %s", d.Node.HTTP)
	case problem != "":
		d.say(inboundCheck, Problem, "", "%s", problem)
	default:
		d.say(inboundCheck, OK, "", "the running node knows of no node that cannot connect to it")
	}
}

// unreachableAt returns why a node is unreachable according to its /readyz, or "".
func unreachableAt(ctx context.Context, url string) (string, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return "", err
	}
	// The certificate is for the node's public name, and the request has nothing secret.
	transport := &http.Transport{DisableKeepAlives: true, TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}
	answer, err := (&http.Client{Transport: transport, Timeout: networkTimeout}).Do(request)
	if err != nil {
		return "", err
	}
	defer answer.Body.Close()
	text, err := io.ReadAll(io.LimitReader(answer.Body, 1<<16))
	_, problem, _ := strings.Cut(string(text), "[-]"+wire.CheckReachable+" failed: ")
	problem, _, _ = strings.Cut(problem, "\n")
	return problem, err
}

// checkInbound listens at the node's addresses, and asks a node on another machine to call back.
func (d *doctor) checkInbound(ctx context.Context, witness peer) {
	gossipHost, _, _ := net.SplitHostPort(d.Node.Gossip)
	clusterHost, _, _ := net.SplitHostPort(d.Node.Cluster)
	named := func(host string) string {
		if net.ParseIP(host).IsUnspecified() {
			return ""
		}
		return host
	}
	found := cluster.FindRoute([]string{witness.addr.String()}).Source
	advertise := named(d.Node.Advertise)
	missing, err := d.awaitCallBack(ctx, witness,
		cmp.Or(named(gossipHost), advertise, named(clusterHost), found),
		cmp.Or(advertise, named(clusterHost), named(gossipHost), found))
	switch {
	case err != nil:
		d.say(inboundCheck, Skipped, "", "%v", err)
	case len(missing) == 0:
		d.say(inboundCheck, OK, "", "the node at %s can connect to this machine", witness.name)
	case d.Node.Temporary:
		d.say(inboundCheck, OK, "", "the node at %s cannot connect to this machine, so a temporary node will use "+
			"one outgoing connection; the cluster needs level 4 for that", witness.name)
	default:
		d.say(inboundCheck, Problem, openPorts, "the node at %s cannot reach %s, so this node would get no tasks",
			witness.name, strings.Join(missing, ", "))
	}
}

var errOldWitness = errors.New("UDP arrives here, but the other node's release is too old to try TCP")

// awaitCallBack returns the ports at which nothing has arrived. The hosts are those that the node would advertise.
func (d *doctor) awaitCallBack(ctx context.Context, witness peer, gossipHost, clusterHost string) ([]string, error) {
	var closers []io.Closer
	var readers sync.WaitGroup
	defer func() {
		for _, c := range closers {
			c.Close()
		}
		readers.Wait()
	}()
	var arrived [3]atomic.Bool // at the TCP ports of gossip and the cluster, and over UDP
	var promised atomic.Bool
	var addrs, ports [2]string
	for i, a := range [][2]string{{d.Node.Gossip, gossipHost}, {d.Node.Cluster, clusterHost}} {
		l, err := net.Listen("tcp", a[0])
		if err != nil {
			return nil, errors.New("it needs the ports")
		}
		closers, ports[i] = append(closers, l), strconv.Itoa(l.Addr().(*net.TCPAddr).Port)
		addrs[i] = net.JoinHostPort(a[1], ports[i])
		readers.Go(func() {
			for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
				arrived[i].Store(true)
				conn.Close()
			}
		})
	}
	bind, _, _ := net.SplitHostPort(d.Node.Gossip)
	packets, err := net.ListenPacket("udp", net.JoinHostPort(bind, ports[0]))
	if err != nil {
		return nil, errors.New("it needs the ports")
	}
	closers = append(closers, packets)
	readers.Go(func() {
		for buf := make([]byte, 2048); ; {
			n, _, err := packets.ReadFrom(buf)
			if err != nil {
				return
			}
			arrived[2].Store(true)
			promised.CompareAndSwap(false, string(buf[:n]) == cluster.CallBackPromise)
		}
	})
	own, err := net.ResolveUDPAddr("udp", addrs[0])
	if err != nil {
		return nil, err
	}
	names := []string{addrs[0] + " (TCP)", addrs[1] + " (TCP)", addrs[0] + " (UDP)"}
	missing := func() (list []string) {
		for i, name := range names {
			if !arrived[i].Load() {
				list = append(list, name)
			}
		}
		return list
	}
	for try := 0; try < pingTries && len(missing()) > 0 && ctx.Err() == nil; try++ {
		err := withGossip(witness.addr, witness.keys, own.AddrPort(), func(list *memberlist.Memberlist) error {
			node := &memberlist.Node{Addr: witness.addr.Addr().AsSlice(), Port: witness.addr.Port()}
			err := list.SendReliable(node, cluster.CallBackRequest(addrs[0], addrs[1]))
			// Every release answers this at the advertised address. So it only ends with its timeout.
			_, _ = list.Ping("", net.UDPAddrFromAddrPort(witness.addr))
			return err
		})
		if err != nil {
			return nil, err
		}
	}
	if arrived[2].Load() && !promised.Load() && !arrived[1].Load() {
		return nil, errOldWitness
	}
	return missing(), nil
}
