package history

import (
	"strings"
	"testing"
)

// TestCheckGraphs has a graph with two readers of a random step, and changes the end of the second.
func TestCheckGraphs(t *testing.T) {
	succeeded := func(n, draw uint32) *GraphEnd {
		return &GraphEnd{Status: "SUCCESS", Result: &mixed{Value: mixValues(n, []uint32{draw}), Draw: draw}}
	}
	failed := func(message string) *GraphEnd {
		end := &GraphEnd{Status: "FAILURE"}
		end.Error.Type, end.Error.Message = "ValueLost", message
		return end
	}
	for name, c := range map[string]struct {
		end  *GraphEnd
		want string
	}{
		"the same version":     {succeeded(3, 77), ""},
		"an explained failure": {failed("it came out differently"), ""},
		"another version":      {succeeded(3, 79), "has the result"},
		"a wrong value":        {succeeded(4, 77), "has the result"},
		"another failure":      {failed("its code was removed"), "has ended as FAILURE"},
		"no end":               {nil, "has not ended"},
	} {
		g := &Graph{Acked: true, Steps: []GraphStep{
			{N: 1, Random: true}, {N: 2, Inputs: []int{0}, End: succeeded(2, 77)}, {N: 3, Inputs: []int{0}, End: c.end},
		}}
		got := strings.Join(checkGraphs(newView(&History{Graphs: []*Graph{g}}, nil), Options{}), "\n")
		if (got == "") != (c.want == "") || !strings.Contains(got, c.want) {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}
