package fsm

import "strings"

func (h *OnAbort) clone() *OnAbort {
	if h == nil {
		return nil
	}
	return &OnAbort{
		Type: strings.Clone(h.Type), TimeoutMs: h.TimeoutMs, Retry: h.Retry, Where: strings.Clone(h.Where),
		Resources: h.Resources.clone(),
	}
}
