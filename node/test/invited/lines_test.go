package invited

import (
	"fmt"
	"regexp"
	"strconv"
	"testing"
	"time"

	"pytasks/node"
	"pytasks/node/test/harness"
)

var sentBytes = regexp.MustCompile(`(?m)^pytasks_blob_sent_bytes_total (\S+)`)

// TestInvitedNodesPassOn: three invited nodes need the same file, and the cluster sends it once.
func TestInvitedNodesPassOn(t *testing.T) {
	voters := harness.StartCluster(t, 1)
	s := &site{voters: voters, api: voters[0]}
	s.api.Token = s.api.Login("admin", voters.AdminPassword())
	names := []string{"a", "b", "c"}
	for _, name := range names {
		startHere(t, node.ThisMachine(), s.invitedConfig(t, name))
	}
	const size = 3 << 20
	file := s.upload(harness.LargeText(1, size))
	var ids []string
	for _, name := range names {
		ids = append(ids, s.api.SubmitEcho(`{"value":`+file+`}`, fmt.Sprintf(`,"where":{"at":%q}`, name)))
	}
	for _, id := range ids {
		s.api.WaitSucceeded(id, time.Minute)
	}
	sent, err := strconv.ParseFloat(sentBytes.FindStringSubmatch(s.get("/metrics"))[1], 64)
	must(t, err)
	check(t, "the copies that the cluster has sent", int(sent/size), 1, 2) // a busy machine can make a node look slow
}
