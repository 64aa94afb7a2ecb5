"""The faults and rare events that a workload must bring about, by the names under which it counts them. Tests run seeds until all have happened."""

EFFECTS = {
    "replication": """
        fault_crash_one fault_crash_leader fault_crash_voter fault_crash_new_leader fault_crash_installing fault_old_votes fault_crash_majority
        fault_crash_all fault_power_loss_keeps_nothing fault_stop_process fault_stop_leader fault_cut_one_way fault_isolate
        fault_isolate_leader fault_reset_sessions fault_delay fault_slow_answers fault_loss fault_duplication fault_slow_disk fault_fsync_error
        fault_disk_full fault_disk_stays_full fault_no_descriptors fault_read_errors fault_crash_twice fault_flip_bits
        fault_damage_after_recovery fault_damage_replacement fault_transfer fault_load fault_move_replica suspected heard_again late_peer
        producers_waited torn_flush torn_background message_lost message_held_back message_duplicated vote_duplicated vote_delivered_again
        not_ready session_reset session_timed_out stopped_on_fault file_lost_writes file_lost_names file_sync_errors file_disk_full
        file_bit_flips file_lost_blocks file_open_errors file_read_errors snapshots snapshot_installed allocated seals learner_added
        voters_changed journal_laps journal_copies written_once pieces_withdrawn truncations checkpoints segment_rolls segments_started
        records_deleted start_installed acknowledged flooded read
    """,
    "coordinators": """
        fault_crash_coordinator fault_crash_after_decision fault_crash_after_answer fault_isolate_coordinator fault_transfer_coordinator
        aborted_at_once answer_lost assignments batch_given_up call_duplicated call_late call_lost call_txn.markers
        call_txn.verify checkpoints commit_ILLEGAL_GENERATION commit_UNKNOWN_MEMBER_ID commit_late commit_refused fetched_behind_commit
        group_commits listed member_died member_left member_slept not_shown offsets_unstable producer_killed read_committed request_late
        request_lost transaction_aborted transaction_committed transformed worker_killed worker_slept worker_zombies zombie_fenced
        session_call_txn.markers session_call_txn.verify session_call_unanswered
    """,
    "consumers": """
        answer_lost classic_in_consumer_group group_commits member_died member_fenced revocation_late upgrades
    """,
    "streams": """
        answer_lost group_commits member_died member_fenced promotions revocation_late
    """,
    "cleaning": """
        aborted agreements compacted_entries_received compactions ranges_received records_expired start_installed tombstones_removed
    """,
    "markers": "aborted markers_removed",
    "cluster": """
        acknowledged created deleted disk_replaced event_freeze event_isolate event_kill_all event_remake_and_kill
        event_remake_on_slow_disk event_restart_orderly joined_late move_accepted moved_and_killed refused_for_good removed_while_frozen
        snapshot_sent throttled
    """,
    "older_disks": """
        older_copy_refused behind_killed behind_paused behind_cut_off behind_rejected witness_killed witness_paused restarted_after_snapshot
    """,
    "wide": """
        fetch_compared incremental_fetch log_start_moved leader_moved woken_by_records woken_by_NOT_LEADER_OR_FOLLOWER woken_by_OFFSET_OUT_OF_RANGE
        woken_by_TOPIC_AUTHORIZATION_FAILED woken_by_UNKNOWN_TOPIC_OR_PARTITION
    """,
    "firewall": """
        reject_incoming reject_incoming_drop_outgoing reject_both drop_both checked_ListOffsets checked_FirstFetch checked_EmptyFetch
        checked_OffsetFetch checked_EndTxn
    """,
    "pipelining": """
        five_in_flight stalled_over_5_s stalled_over_60_s request_timed_out throttled_response acknowledged_by_conclusion leader_moved
        coordinator_moved produce_NOT_ENOUGH_REPLICAS produce_NOT_LEADER_OR_FOLLOWER produce_KAFKA_STORAGE_ERROR produce_REQUEST_TIMED_OUT
        produce_UNKNOWN_TOPIC_OR_PARTITION committed aborted died_in_transaction aborted_batch_skipped fenced_in_Produce fenced_in_EndTxn
    """,
    "queues": """
        confirmed redelivered dead_letters ending_postponed ending_interrupted
    """,
    "letters": "resend discard copied_again",
    "starts": "started kept_through_election member_crashed dead_letters",
    "limits": "rate_reached burst_spent killed_after_burst slow_job killed_under_slow_rate places_used passed replaced",
    "operators": "cancel cancel_running run_now paused",
    "order": """
        successors redelivered dead_letters ending_postponed ending_interrupted
    """,
    "mirrors": """
        copied aborted aborted_by_promotion killed_while_promoting
    """,
}
