package python

import (
	"strings"
	"testing"
)

func TestPackagesOfTheNodesPython(t *testing.T) {
	for _, c := range []struct{ requirements, constraints, want string }{
		{"Celery>=5\nold ; python_version < '3'", "other==1", "celery==5.2.6 kombu==5.2.4"},
		{"celery[redis]", "", "celery==5.2.6 kombu==5.2.4 redis==4.3"},
		{"celery[sqs]", "", "it lacks boto3"},
		{"celery>=5.3", "", "it has celery 5.2.6 instead of >=5.3"},
		{"celery", "kombu==5.3", "it has kombu 5.2.4 instead of ==5.3"},
		{"celery @ https://example.com/celery.zip", "", "only an installer can follow one of the requirements"},
	} {
		have := installed{Markers: map[string]string{"python_version": "3.11"}, Packages: []installedPackage{
			{"celery", "5.2.6", []string{"kombu (>=9)", "dropped", `redis>=3; extra == "redis"`, `boto3; extra == "sqs"`}},
			{"Kombu", "5.2.4", []string{"celery"}}, {"redis", "4.3", nil}, {"other", "2", nil},
		}}
		packages, lacking := have.satisfy(strings.Split(c.requirements, "\n"), strings.Fields(c.constraints))
		if got := strings.Join(packages, " ") + lacking; got != c.want {
			t.Errorf("%q with %q: got %q, want %q", c.requirements, c.constraints, got, c.want)
		}
	}
}
