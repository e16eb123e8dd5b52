package doctor

import (
	"cmp"
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"strings"
	"time"

	"pytasks/cluster"
	"pytasks/httpapi/wire"
)

const inboundCheck = "inbound"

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

// checkInbound sends a ping to a node on another machine, and asks for the answer at the node's gossip address.
// To a firewall, that answer is a new packet from outside.
func (d *doctor) checkInbound(witness peer) {
	conn, err := net.ListenPacket("udp", d.Node.Gossip)
	if err != nil {
		return // checkPorts has said so
	}
	defer conn.Close()
	own := *conn.LocalAddr().(*net.UDPAddr)
	if own.IP.IsUnspecified() {
		host := cmp.Or(d.Node.Advertise, cluster.FindRoute([]string{witness.addr.String()}).Source)
		advertised, err := net.ResolveIPAddr("ip", host)
		if err != nil {
			d.say(inboundCheck, Problem, "Correct --advertise.", "%v", err)
			return
		}
		own.IP = advertised.IP
	}
	for range pingTries {
		_ = pingOnce(witness.addr, witness.keys, &own) // it times out, because the answer goes elsewhere
		_ = conn.SetReadDeadline(time.Now().Add(pingTimeout / 10))
		if _, _, err := conn.ReadFrom(make([]byte, 2048)); err == nil {
			d.say(inboundCheck, OK, "", "the node at %s reaches %s over UDP; a running node also checks TCP", witness.name, &own)
			return
		}
	}
	d.say(inboundCheck, Problem, "Open the ports of --gossip and --cluster, or correct --advertise. "+
		"If this machine can only connect out, as behind NAT, start the node with --temporary.",
		"the node at %s cannot reach %s, so this node would get no tasks", witness.name, &own)
}
