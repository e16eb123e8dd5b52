go_test isolation -test.skip '/container' # the guest has no Docker
