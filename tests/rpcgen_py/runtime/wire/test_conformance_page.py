"""Coverage of docs/rpc/wire.md: each rule must be listed once and have a test."""

import re
from pathlib import Path

from tests.rpcgen_py.runtime.wire import client_cases, server_cases

PROJECT = Path(__file__).resolve().parents[4]
RULES = re.findall(r"^(\d+)\. \*\*", (PROJECT / "docs/rpc/wire.md").read_text(), re.MULTILINE)

TESTS = """
 1 test_only_strict_server_rejects_nonzero_padding
 1 test_fixed_opaque_has_exact_length
 2 test_bool
 3 test_python_server_rejects_unknown_enum_value
 3 test_enum_becomes_int_enum
 4 test_length_limit_applies_to_arguments_and_results
 4 test_length_without_maximum_has_default_limit
 4 test_number_of_zero_size_elements_is_limited
 5 test_union_has_class_for_each_arm
 6 test_long_lists_with_small_stack
 6 test_nesting_is_limited_to_256
 7 test_c_truncates_string_at_nul
 7 test_string_keeps_all_bytes
 8 test_every_type_is_echoed
 8 test_integers_up_to_32_bits
 9 test_floats_keep_special_values
11 test_calls_are_repeated_at_growing_intervals
12 test_first_defect_is_reported
15 test_too_many_groups_are_rejected
15 test_python_server_identifies_c_client
15 test_c_server_identifies_python_client
19 test_one_way_calls_arrive_in_order
19 test_repeated_one_way_call_is_executed_once
20 test_xids_wrap_and_skip_pending_calls
20 test_late_reply_is_dropped
20 test_lost_connection_ends_all_calls
21 test_callback_without_handler_is_rejected
21 test_callback_is_rejected_during_next_call
22 test_handler_exception_does_not_stop_server
23 test_buffered_size_is_limited
23 test_too_large_record_ends_connection
23 test_largest_incomplete_call_is_evicted
24 test_request_is_one_fragment
24 test_c_client_sends_many_fragments
25 test_fragmented_records_are_reassembled
25 test_batched_calls_get_replies_in_order
26 test_different_calls_have_different_keys
26 test_calls_are_repeated_at_growing_intervals
26 test_replies_to_other_calls_are_ignored
26 test_client_accepts_reply_from_other_address
26 test_too_large_call_is_not_sent
26 test_too_large_reply_over_udp_is_error
26 test_repeated_call_gets_cached_reply
26 test_running_call_is_not_started_again
27 test_only_owner_can_change_entry
27 test_other_hosts_cannot_register
28 test_only_owner_can_change_entry
28 test_unset_without_netid_clears_all_transports
28 test_stale_entry_is_replaced
28 test_entry_of_running_server_is_kept
28 test_entry_of_silent_server_is_kept
28 test_entries_are_restored_after_restart
29 test_lookup_returns_address_for_its_transport
29 test_only_getversaddr_requires_exact_version
29 test_version_2_looks_up_requested_protocol
29 test_reply_of_rpcbind_is_converted_to_address
29 test_service_is_found_despite_portmapper_quirk
30 test_universal_address_of_host_and_port
30 test_wildcard_is_replaced_by_local_address
30 test_port_0_means_not_registered
30 test_wildcard_is_replaced_by_queried_address
31 test_indirect_calls_get_no_reply
31 test_rpcbproc_indirect_returns_error
32 test_each_version_and_transport_has_entry
32 test_rpcinfo_lists_services
32 test_c_clients_find_server
32 test_c_server_is_found
33 test_second_probe_is_rejected
33 test_probe_inside_tls_is_rejected
33 test_invalid_handshake_data_ends_connection
33 test_data_is_encrypted
33 test_c_client_calls_server_over_tls
33 test_client_calls_c_server_over_tls
34 test_tls_errors_suggest_a_solution
34 test_unencrypted_calls_need_optional_tls
35 test_invalid_token_is_rejected
35 test_context_is_created_in_three_steps
35 test_repeated_token_over_udp_gets_same_reply
35 test_client_evicts_only_its_own_contexts
35 test_destroyed_context_is_unknown
35 test_session_survives_reconnect
36 test_each_sequence_number_is_accepted_once
36 test_repeated_datagram_is_executed_once
36 test_repeated_call_with_new_header
37 test_invalid_header_is_rejected
37 test_invalid_arguments_are_rejected
37 test_weak_protection_is_rejected
37 test_calls_are_protected
38 test_error_reply_has_verifier
38 test_replies_without_a_valid_checksum_are_rejected
38 test_libtirpc_client_calls_server
38 test_client_calls_libtirpc_server
"""
"""The tests for each rule, in addition to `CASES` of the two modules imported above."""


def test_each_rule_has_a_test() -> None:
    tested_rules = {int(number) for number in re.findall(r"^ ?(\d+) ", TESTS, re.MULTILINE)}
    for cases in (client_cases.CASES, server_cases.CASES):
        tested_rules |= {case.rule for case in cases}
    assert [int(number) for number in RULES] == sorted(tested_rules) == list(range(1, 39))


def test_listed_tests_exist() -> None:
    texts = (path.read_text() for path in (PROJECT / "tests").rglob("test_*.py"))
    names = {name for text in texts for name in re.findall(r"def (test_\w+)", text)}
    assert set(re.findall(r"test_\w+", TESTS)) <= names
