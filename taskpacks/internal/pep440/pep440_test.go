package pep440

import "testing"

func TestMatches(t *testing.T) {
	for have, cases := range map[string]map[string]bool{
		"3.11.7": {
			"": true, ">=3.8": true, ">=3.11, <3.12": true, ">=3.11.7": true, ">3.11.7": false, "<3.11": false,
			"<=3.11": false, "==3.11.*": true, "==3.10.*": false, "==3.11": false, "==3.11.7": true, "!=3.11.*": false,
			"!=3.12.*": true, "~=3.8": true, "~=3.11.2": true, "~=3.10.2": false, "~=2.7": false, ">=3,<4": true,
			">=3.9.0rc1": true, ">=3.9,": true, "<3.12.0a0": true, ">3.11.7RC1": true, ">=3.11.7.post1": false,
			">= v3.9": true, ">=1!1": false,
		},
		"0.3.0.dev2": {
			"==0.3.dev2": true, "==0.3.0.dev2+37.habc": true, "==0.3.0": false, ">=0.3": false, "<0.3": false,
			">0.3.0.dev1": true, "<0.3a1": true, "==0.3.*": true, "~=0.2": true, "==0+37.habc": false,
		},
		"1.2.post3": {">1.2": false, ">=1.2": true, ">1.2-2": true, ">1.1": true, "==1.2": false},
	} {
		for clauses, want := range cases {
			if got, err := Matches(have, clauses); err != nil || got != want {
				t.Errorf("%q allows %s: got %v, %v; want %v", clauses, have, got, err, want)
			}
		}
	}
	for _, clauses := range []string{"3.11", "^3.9", ">=three", "<3,>=", ">=3.8 <4"} {
		if _, err := Matches("3.11.7", clauses); err == nil {
			t.Errorf("%q is accepted", clauses)
		}
	}
}
