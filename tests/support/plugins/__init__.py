"""pytest plugins that select, schedule, check and report the tests."""
