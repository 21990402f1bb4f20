"""Select the tests of `make test-release`: the matrices and the long variants.

Every feature must keep one real journey in `make test` or the slow and system suites. Each comment below names the
journey that stays. A pattern matches a test's ID below `tests/`, and `*` is its only wildcard.
"""

import re
from functools import cache

from tests.compatibility.versions import PREVIOUS

MOVED = (
    # The previous release keeps its stored data, its interface in test_public_surface.py and a rolling upgrade.
    "compatibility/test_upgrade*",
    "system/test_upgrade.py::*",
    # The client's wheel keeps its installation. Other suites have a shared client, the tutorial and the event types.
    "system/test_client_wheel.py::*",
    "system/test_typescript_client.py::*",
    # test_quick_start.py keeps a crash, and tests/integration/cli has the states of interrupted tasks.
    "process/test_parallel_tasks.py::test_tasks_that_a_crash_*",
    # Other suites run these on Valkey. Redis 7, Sentinel and clusters keep the claim contract and their failovers.
    "contract/broker/*",
    "integration/maintenance/*[redis7*",
    "model/test_fairness.py::*",
    # The direct profiles keep the main cells, Gemini keeps those of ACP, and each other driver keeps a turn.
    "system/agents/test_conformance.py::*",
    "system/agents/test_daily_work.py::*",
    "system/agents/test_run_endings.py::*",
    # Each driver keeps the level `all`, and Codex keeps a call about which it asks too.
    "system/agents/test_answer_rules.py::*",
    # Claude Code keeps a prompt with its own switch, and one with an escaped path.
    "system/agents/test_prompt_text.py::*",
    # The direct profiles keep a saved approval and a removed model.
    "system/agents/test_changed_settings.py::*",
    # Codex keeps an interrupted turn.
    "system/agents/test_secret_remains.py::*",
    # The journeys of the two ACP adapters stay with the direct profiles.
    "system/agents/*claude-code-acp*",
    "system/agents/*codex-acp*",
    "system/agents/test_same_as_acp.py::*",
    # An open command stays for both agents, and so do Codex's script and the outage.
    *(
        f"system/agents/test_calls_in_doubt.py::*{case}*"
        for case in ("drain", "thinking", "approval", "subagent", "background", "mcp", "lost_disk")
    ),
    # The same journey stays with the other agent.
    "system/agents/test_calls_in_doubt.py::*[claude-code-direct-script-kill]",
    "process/agents/test_real_homes.py::*[claude-code]",
    "system/agents/test_quick_start.py::test_one_command_*[codex*",
    "system/agents/test_session_directories.py::*[claude-code-direct]",
    "system/agents/test_same_as_alone.py::*[codex-direct*",
    "system/agents/test_rewinds.py::*[codex-direct]",
    # Another test of the same file compares the user's rules with the program alone.
    "system/agents/test_same_as_alone.py::test_own_rules_and_hooks_*",
    "system/agents/test_same_as_alone.py::test_agent_has_the_tools_*",
    # Delegation keeps one command with a Claude Code lead and Codex children.
    "system/agents/test_delegation.py::*[codex-direct-*",
    "system/agents/test_delegation.py::test_variant_*",
    "system/agents/test_child_workplace.py::*",
    # A plan keeps its conformance cell, and tests/integration/attempts moves an approval to another disk.
    "system/agents/test_sleep.py::test_plan_mode_*",
    # test_continuation.py, test_sleep.py and test_watched_repository.py are the short forms.
    "process/agents/test_real_homes.py::test_killed_agent_*",
    "system/agents/test_long_work.py::*",
    "system/test_watch_faults.py::*",
    # A bound key for Bedrock stays, and test_proxy.py has a gateway's compaction.
    "system/agents/test_providers.py::*",
    "system/agents/test_litellm.py::*",
    # test_console.py keeps sign-in and approvals.
    "system/agents/test_laptop_console.py::*",
    "system/agents/test_new_colleague.py::*",
    # test_repositories.py keeps a replaced line, and tests/integration/attempts has these cases without Gitea.
    "system/test_folded_history.py::*",
    # Kubernetes keeps the guide, and tests/integration/kubernetes has lost pods.
    "system/test_cluster.py::*",
    "system/test_cluster_nodes.py::*",
    # The bus keeps its faults on NATS, and the contract of both transports.
    "system/test_bus_operations.py::*",
    "system/test_bus_chaos.py::*[redis-*",
    # The other two transports stay. RocketMQ needs a download and a Java server.
    "system/test_rocketmq_guide.py::*",
    "contract/bus/*[rocketmq*",
    "system/test_bus_chaos.py::*[rocketmq-*",
    "system/test_rocketmq.py::*",
    # The SDK below these tools keeps its tests.
    "integration/gateway/test_mq9_clients.py::test_langchain_*",
    # A sharded endpoint keeps the broker's test.
    "system/test_managed_redis.py::test_endpoint_*",
    # Backups keep the guide for `oah up`, and S3 keeps its contract.
    "system/test_routine_operations.py::test_guide_for_postgresql_and_s3",
    "system/test_routine_operations.py::test_suspend_*",
    # test_client_wheel.py keeps the installation of a wheel, and the demo runs in its own group.
    "system/test_wheel.py::*",
    # These are matrices of every route. `make test` checks the responses of its own API against their schemas.
    "system/test_damaged_json.py::*",
    "system/test_openapi_conformance.py::*",
    # The console keeps sign-in, prompts, approvals, reviews, steering, the operators' pages and hostile markup.
    "system/test_console.py::test_comment_stays_*",
    "system/test_console.py::test_new_schedule_keeps_*",
    "system/test_console.py::test_prompt_reopens_*",
    "system/test_console.py::test_prompt_survives_*",
    "system/test_console.py::test_large_and_binary_*",
    "system/test_console.py::test_phone_menu_*",
    "system/test_console.py::test_search_results_*",
    "system/test_console.py::test_adding_a_used_name_*",
    "system/test_console.py::test_rewound_key_*",
    "system/test_console.py::test_step_is_not_shown_*",
    "system/test_console.py::test_batch_cancel_of_queued_*",
    "system/test_console.py::test_agent_that_takes_no_text_*",
    "system/test_console.py::test_fork_links_*",
    "system/test_console.py::test_run_shows_its_cpu_*",
    "system/test_console.py::test_edits_show_*",
    "system/test_console.py::test_publishing_clears_*",
    "system/test_console.py::test_repository_field_*",
    "system/test_console.py::test_webhooks_schedule_*",
    "system/test_console.py::test_diff_opens_*",
    "system/test_console.py::test_leads_page_shows_the_childrens_*",
    "system/test_console.py::test_prompt_takes_a_command_*",
    "system/test_console_access.py::test_repository_form_*",
    "system/test_console_access.py::test_schedule_form_*",
    "system/test_console_access.py::test_new_key_*",
    # Another case of the same test stays.
    "system/test_hidden_neighbours.py::*[root*",
    "system/test_hidden_neighbours.py::*[Landlock]",
    "system/test_idle_helpers.py::*[root*",
    "system/test_idle_helpers.py::*[Landlock]",
    "system/test_isolation.py::*[root*",
    "system/test_neighbours.py::test_steady_workspace_*[streams]",
    "system/test_session_places.py::*[*namespaces-None-*",
    "system/test_session_places.py::*[Landlock-10002-*",
    "system/test_isolation.py::*[ordinary-user]",
    "system/test_isolation.py::test_links_across_mounts_*",
    "system/test_isolation.py::test_landlock_exposes_*",
    "contract/test_blobs.py::test_copy_without_metadata_*",
    "system/test_memory_limit.py::*[ordinary-user]",
    "system/test_worker_capabilities.py::*[kustomize]",
    "system/test_worker_capabilities.py::*[compose]",
    # test_repository_trial.py restores a setup in a real sandbox.
    "system/test_toolchains.py::*",
    # tests/integration/changes has changes with local git, and tests/unit checks their pace.
    "system/test_changes.py::*",
    "system/test_change_scale.py::*",
    # A single run that loses its worker stays.
    "system/test_repositories.py::test_batch_*",
    # Variants of git's rules, which tests/integration/repositories proves with local git. Gitea keeps a journey for
    # publishing and credentials. Lost workers, forks, schedules and the bus keep their journeys without a forge.
    "system/test_repositories.py::test_fork_publishes_*",
    "system/test_repositories.py::test_bus_request_*",
    "system/test_repositories.py::test_schedule_opens_*",
    "system/test_repositories.py::test_each_pull_request_*",
    "system/test_repositories.py::test_rebase_*",
    "system/test_repositories.py::test_requeue_*",
    "system/test_repositories.py::test_commits_that_*",
    "system/test_repositories.py::test_conflict_*",
    "system/test_repositories.py::test_work_on_a_new_branch_*",
    "system/test_repositories.py::test_the_agents_own_commit_*",
    "system/test_repositories.py::test_agent_can_resolve_*",
    "system/test_repositories.py::test_cancel_*",
    "system/test_repositories.py::test_unchanged_or_failing_*",
    "system/test_repositories.py::test_follow_up_after_*",
    "system/test_repositories.py::test_run_resumes_*",
    "system/test_repositories.py::test_a_persons_*",
    "system/test_repositories.py::test_persons_pull_request_*",
    "system/test_repositories.py::test_each_failure_*",
    "system/test_repositories.py::test_lfs_files_*",
    # `oah exec` keeps its first command, a stored login, the user's rules and a detached task.
    "system/agents/test_quick_start.py::test_project_keeps_its_agent_*",
    "system/agents/test_quick_start.py::test_conversation_moves_*",
    "system/agents/test_quick_start.py::test_yes_approves_*",
    "system/agents/test_quick_start.py::test_wrong_key_*",
    "system/agents/test_quick_start.py::test_codex_home_*",
    "system/agents/test_quick_start.py::test_codex_rules_*",
    "system/agents/test_quick_start.py::test_own_configuration_*",
    "system/agents/test_quick_start.py::test_terminal_shows_a_plan_*",
    "system/test_private_server.py::test_two_scripts_*",
    "system/test_private_server.py::test_down_stops_*",
    "system/test_private_server.py::test_commands_run_side_*",
    "system/test_private_server.py::test_killed_command_*",
    "system/test_private_server.py::test_later_commands_*",
    "system/test_private_server.py::test_failed_run_*",
    "system/test_private_server.py::test_answer_rules_*",
    "system/test_private_server.py::test_pause_*",
    # Variants that each start their own fleet. Their files keep a journey for every feature.
    "process/fleet/test_attach.py::test_a_viewer_*[inky]",
    "process/fleet/test_attach.py::test_stalled_viewer_*",
    "process/fleet/test_attach.py::test_viewer_reconnects_*",
    "process/fleet/test_attach.py::test_a_run_whose_worker_*",
    "process/fleet/test_homes.py::test_local_*",
    "process/fleet/test_homes.py::test_a_conversation_*",
    "process/fleet/test_leaders.py::test_run_starts_when_*",
    "process/fleet/test_leaders.py::test_concurrent_leaders_*",
    "process/fleet/test_retries.py::test_backoff_*",
    "process/fleet/test_snapshots.py::test_session_prefers_*",
    "process/fleet/test_snapshots.py::test_worker_completes_*",
    "process/fleet/test_snapshots.py::test_temporary_file_*",
    "process/fleet/test_snapshots.py::test_fork_includes_*",
    "process/fleet/test_stops.py::test_the_second_sigterm_*",
    "process/fleet/test_stops.py::test_kill_after_sigterm_*",
    "process/fleet/test_stops.py::test_graceful_restarts_*",
    "process/fleet/test_waiting.py::test_resumed_run_*",
    "process/fleet/test_waiting.py::test_countdown_*",
    "process/fleet/test_waiting.py::test_free_text_*",
    "process/fleet/test_waiting.py::test_requeue_all_*",
    "process/fleet/test_waiting.py::test_sigterm_*",
    "process/fleet/test_storage_growth.py::test_redis_returns_*",
    "process/fleet/test_cancel.py::test_children_are_cancelled_*",
    "process/fleet/test_gateway_losses.py::test_graceful_shutdown_*",
    "process/fleet/test_jobs_requeue.py::test_a_flush_*",
    "process/fleet/test_jobs_requeue.py::test_inline_*",
    "process/fleet/test_poison_runs.py::*[host]",
    "process/fleet/test_lost_workers.py::test_all_workers_resume_*",
    "process/fleet/test_readiness.py::test_warm_shell_*",
    "process/fleet/test_readiness.py::test_run_that_meets_*",
    "process/fleet/test_results.py::test_interrupting_*[1]",
    "process/fleet/test_results.py::test_interrupting_*[15]",
    "process/fleet/test_stops.py::test_only_worker_killing_*",
    "process/fleet/test_waiting.py::test_drain_requeues_*",
    "process/fleet/test_waiting.py::test_requeue_running_*",
    "process/fleet/test_webhooks_fleet.py::test_webhook_delivery_survives_*",
    "process/fleet/test_crashes.py::test_crash_before_start_*",
    "process/fleet/test_results.py::test_exec_shows_*",
    "process/fleet/test_results.py::test_exec_reads_*",
    # The start order keeps its warm sessions, and tests/model has the mixtures of agents and hosts.
    "process/fleet/test_start_order.py::*_between_agents",
    "process/fleet/test_start_order.py::*_on_two_hosts",
    # Load tests and traffic counts. Cancels and questions keep their short journeys, and the rolling upgrade stays.
    "process/fleet/test_cancel.py::test_a_cancelled_run_*",
    "process/fleet/test_waiting.py::test_waiting_runs_use_*",
    "process/fleet/test_idle_traffic.py::*",
    "process/fleet/test_rollout.py::*",
    # Redis and PostgreSQL keep their failovers. tests/integration refuses a second deployment on the same prefix.
    "system/test_redis_operation.py::test_second_deployment_*",
    "system/test_postgres_operation.py::test_first_calls_*",
    # A real deployment keeps its alerts and dashboards, and tests/model names a broken worker.
    "system/test_incidents.py::*",
    "system/test_monitoring.py::test_every_dashboard_query_*",
    # tests/integration/recovery replaces workers without a recovery.
    "chaos/test_failure_scenarios.py::test_long_runs_*",
    # One seed on separate hosts stays, as do the failovers of each store and a flush and random kills under load.
    "chaos/test_breakers.py::*",
    "chaos/test_random_faults.py::*",
    "chaos/test_dependents.py::*",
    "chaos/test_probes_without_stores.py::*",
    "chaos/test_workers_load.py::test_without_faults_*",
    "chaos/test_stores_lost.py::test_an_old_snapshot_*",
    "chaos/test_stores_stopped.py::test_long_redis_outage_*[False]",
    # test_watched_repository.py takes an issue to its merge, and tests/integration/watches has other base branches.
    "system/test_watched_issue.py::*",
    # test_watched_repository.py keeps a real agent's pull request, check and review. tests/integration has the rules
    # of automatic reviews (test_review_runs.py), holds (test_trusted_branch.py) and lost workers
    # (test_publishing.py).
    "system/agents/test_automatic_reviews.py::*",
    "system/agents/test_pull_requests.py::*",
    "system/agents/test_watched_repository.py::test_outsiders_*",
    "system/agents/test_watched_repository.py::test_filters_*",
    # tests/integration/attempts erases a conversation from two disks.
    "process/fleet/test_erasure.py::*",
    # test_console.py and test_console_access.py keep the console.
    "system/test_console_second_use.py::*",
    # test_quick_start.py keeps the README's first commands, and test_systemd_units.py has a guide's separate processes.
    "system/agents/test_readme.py::*",
    "system/test_procfile.py::*",
    # test_watched_repository.py keeps a real agent's pull request, and tests/process/slack has the bridge's journeys.
    "system/agents/test_hand_off.py::*",
    "system/agents/test_screenshot.py::*",
    "system/agents/test_slack_pull_request.py::*",
    "system/test_slack_types.py::*",
    # test_conformance.py keeps a denial, and tests/integration/maintenance has jobs that lose their worker.
    "system/agents/test_refusal_reason.py::*",
    "process/fleet/test_jobs_requeue.py::test_bulk_requeue_*",
    # Each of these files keeps shorter journeys.
    "process/fleet/test_transfers.py::test_directory_moves_through_snapshots_on_postgresql_and_s3",
    "system/agents/test_quick_start.py::test_crash_*",
    "system/agents/test_steering.py::*[codex-direct]",
    "system/test_foreign_files.py::test_laptop_*",
    "system/test_postgres_operation.py::test_fleet_migrates_*",
    "system/test_repositories.py::test_submodules_*",
    "system/test_repository_trial.py::test_guides_scripts_*",
    "system/test_routine_operations.py::test_doctor_*",
    # The leak test with busy threads stays.
    "process/terminals/test_terminal_leaks.py::test_thousands_*",
    "process/terminals/test_terminal_leaks.py::test_programs_*",
)
KEPT = (
    "system/agents/test_secret_remains.py::*[codex-direct-interrupt]",
    "system/agents/test_secret_remains.py::test_every_*",
    f"compatibility/test_upgrade.py::*[{PREVIOUS}/postgresql*",
    f"compatibility/test_upgrade_turns.py::test_bound_key_*[{PREVIOUS}/postgresql]",
    f"compatibility/test_upgrade_turns.py::test_interrupted_turn_*[{PREVIOUS}/postgresql]",
    f"compatibility/test_upgrade_turns.py::test_answer_wakes_*[{PREVIOUS}/postgresql]",
    f"compatibility/test_upgrade_work.py::*[{PREVIOUS}/sqlite-without-the-checkout]",
    "compatibility/test_upgrade_work.py::test_archive_*/sqlite]",
    f"compatibility/test_upgrade_conversations.py::*[{PREVIOUS}/postgresql]",
    f"compatibility/test_upgrade_losses.py::*[{PREVIOUS}/postgresql]",
    f"compatibility/test_upgrade_requests.py::*[{PREVIOUS}/postgresql]",
    f"system/test_upgrade.py::test_private_server_*[{PREVIOUS}]",
    f"system/test_upgrade.py::test_rolling_*[{PREVIOUS}-fresh]",
    "contract/broker/test_claim.py::*",
    "system/test_client_wheel.py::test_wheel_needs_*",
    "contract/test_blobs.py::test_copy_without_metadata_*[.segments/*",
    "system/agents/test_conformance.py::*[gemini-acp:*",
    "system/agents/test_conformance.py::*-direct:exact_reply]",
    "system/agents/test_conformance.py::*-direct:usage]",
    "system/agents/test_conformance.py::*[codex-direct:cancel]",
    "system/agents/test_conformance.py::*[codex-direct:message]",
    "system/agents/test_conformance.py::*-direct:approval]",
    "system/agents/test_conformance.py::*-direct:denial]",
    "system/agents/test_conformance.py::*[claude-code:exact_reply]",
    "system/agents/test_conformance.py::*[claude-code:approval]",
    "system/agents/test_conformance.py::*[codex:exact_reply]",
    "system/agents/test_conformance.py::*[codex:check]",
    "system/agents/test_conformance.py::*[codex-headless:exact_reply]",
    *(
        f"system/agents/test_daily_work.py::*[claude-code-direct:{cell}]"
        for cell in ("allow_rule", "deny_rule", "output_limit", "output_schema", "plan_mode", "questions")
    ),
    *(
        f"system/agents/test_answer_rules.py::test_ask_pattern_asks_*[{cell}]"
        for cell in ("*-direct-all", "codex-direct-ask", "claude-code-all", "codex-headless-all")
    ),
    "system/agents/test_changed_settings.py::test_saved_approval_*-direct]",
    "system/agents/test_changed_settings.py::*[model-*-direct]",
    "system/agents/test_changed_settings.py::test_every_setting_*",
    "system/agents/test_changed_settings.py::test_new_session_*[claude-code-direct]",
    "system/agents/test_changed_settings.py::test_new_key_*[codex-direct]",
    "system/agents/test_prompt_text.py::*[claude-code-direct]",
    "system/agents/test_prompt_text.py::test_prompt_*[claude-code-headless]",
    "system/agents/test_daily_work.py::*[codex-direct:mcp_server]",
    "system/agents/test_run_endings.py::*[claude-code-direct:stray_turn]",
    "system/agents/test_run_endings.py::*[codex-direct:goal]",
    "system/agents/test_providers.py::test_bound_key_*[claude-code-direct-bedrock]",
    "system/test_cluster.py::test_guide_*",
)
"""Exceptions to `MOVED`."""
POSTGRES_REPEATS = tuple(
    f"integration/{name}/*"
    for name in ("api", "cli", "controller", "gateway", "maintenance", "recovery", "scaling", "webhooks")
)
"""These keep their SQLite variants. PostgreSQL keeps the store's contracts, the models and the tests of its own."""
SLOW_VARIANTS = (
    # test_polling.py and test_reviews.py keep watches and reviews on PostgreSQL.
    "integration/watches/test_automatic_reviews.py::*[*postgresql*",
    # GitHub and GitLab stay, and test_reviews.py keeps reviews on Gitea.
    "integration/watches/test_automatic_reviews.py::*-gitea]",
    # The first seeds stay.
    "model/test_shared_bases.py::test_every_live_snapshot_*[1-*",
    "model/test_shared_bases.py::test_every_live_snapshot_*[2-*",
    *(f"model/test_scaling_faults.py::test_random_faults_*[{seed}]" for seed in range(2, 6)),
    *(f"model/test_snapshot_machine.py::test_runs_start_*[{seed}]" for seed in (2, 3)),
    *(f"model/test_watch_life.py::test_no_run_*[3-{seed}-sqlite]" for seed in (1, 2)),
    *(f"integration/attempts/test_run_settings.py::test_every_attempt_*[{seed}-2]" for seed in range(2, 7)),
    # Random histories with git. tests/integration keeps the tables of changes, applies, publishing and reviews.
    "integration/changes/test_change_life.py::*",
    "model/test_apply_stories.py::*",
    "model/test_publishing_machine.py::test_server_gets_only_*",
    "model/test_pull_request_life.py::*",
    "model/test_review_life.py::*",
    # test_slack_threads.py keeps the bridge's journeys.
    "process/slack/test_slack_crashes.py::*",
    # Each of these files keeps shorter journeys.
    "model/test_fairness.py::test_large_backlog_*",
    "process/up/test_documented_commands.py::test_tutorial_recovers_*",
    "process/up/test_up.py::test_script_under_fail_*",
    # The same count stays for 20,000 runs.
    "integration/maintenance/test_conversation_reads.py::*-1000000]",
    # The same machine stays on Valkey, and fakeredis keeps the broker's contract.
    "model/test_broker_machine.py::test_on_fakeredis",
    # Another case of the same test stays.
    "integration/api/test_isolation.py::test_missing_or_invalid_key_*[sqlite-wrong]",
    "integration/attempts/test_damaged_bases.py::test_repeated_setup_*[chosen0]",
    "integration/attempts/test_damaged_bases.py::test_setup_runs_again_*[chosen1]",
    "integration/attempts/test_single_use.py::test_pod_with_a_damaged_arrival_*[{*",
    "integration/attempts/test_spare_directories.py::test_work_survives_*[removed]",
    "integration/changes/test_change_upkeep.py::test_failed_check_is_repaired_*[shell]",
    "integration/changes/test_change_upkeep.py::test_schedule_meets_*[None]",
    "integration/repositories/test_descriptions.py::test_kill_while_describing_*[True-None]",
    "process/up/test_up.py::test_workers_run_without_*[missing-in-python]",
)
"""Further repeats that leave `make test-slow`."""
LONG_TABLES = tuple(
    f"{name}.py::*"
    for name in (
        "integration/attempts/test_folds",
        "integration/attempts/test_held_work",
        "integration/attempts/test_nested_worktrees",
        "integration/attempts/test_other_settings",
        "integration/attempts/test_previews",
        "integration/attempts/test_publish_command",
        "integration/attempts/test_repeats",
        "integration/attempts/test_repository_turns",
        "integration/attempts/test_review_runs",
        "integration/attempts/test_reviewed_diff",
        "integration/attempts/test_session_updates",
        "integration/attempts/test_single_use",
        "integration/attempts/test_spare_directories",
        "integration/attempts/test_steering",
        "integration/attempts/test_stops",
        "integration/changes/test_change_actions",
        "integration/git/test_apply_command",
        "integration/git/test_child_git_commands",
        "integration/git/test_exchange",
        "integration/git/test_local_checkout",
        "integration/git/test_repeated_applies",
        "integration/git/test_repository_shapes",
        "integration/git/test_unfinished_work",
        "integration/repositories/test_checked_tree",
        "integration/repositories/test_filtered_files",
        "integration/repositories/test_publishing",
        "integration/repositories/test_setup_cache",
        "integration/repositories/test_submodules",
        "integration/watches/test_automatic_reviews",
        "integration/watches/test_gitlab",
        "integration/watches/test_mentions_and_replies",
        "integration/watches/test_polling",
        "integration/watches/test_previews",
        "integration/watches/test_reviews",
        "integration/watches/test_run_prompts",
        "integration/watches/test_steering",
        "model/test_apply_machine",
        "model/test_breaker_simulation",
        "model/test_publishing_machine",
        "model/test_rebase_stories",
        "process/slack/test_slack_threads",
        "process/terminals/test_screen_turns",
        "process/test_preloader",
        "process/test_run_undo",
    )
)
"""Each case in these files takes seconds, so `make test-slow` keeps a sample of every test's cases."""
SAMPLE_STEP = 7
"""The sample is the first case and every seventh after it. A prime step varies each parameter of a product."""


@cache
def _compile(patterns):
    return re.compile("|".join(re.escape(f"tests/{each}").replace(r"\*", ".*") for each in patterns))


def matches(test_id, *patterns):
    return _compile(patterns).fullmatch(test_id) is not None


def includes(test_id):
    return matches(test_id, *MOVED) and not matches(test_id, *KEPT)
