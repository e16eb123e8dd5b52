package executor

import "testing"

// TestSecretsInTags: hiding a secret keeps the tags of an exception, or else drops the exception.
func TestSecretsInTags(t *testing.T) {
	const exception = `{"args":[{"$pytasks":"tuple","value":["key hunter2!"]}]}`
	for secret, want := range map[string]string{
		"hunter2!":       `{"args":[{"$pytasks":"tuple","value":["key ***"]}]}`,
		"pytasks-prod-7": "",
	} {
		if got := newMask(nil, []string{secret}).hideInException([]byte(exception)); got != want {
			t.Errorf("with the secret %s: got %s, want %s", secret, got, want)
		}
	}
}
