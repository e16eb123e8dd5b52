go_test sandbox
