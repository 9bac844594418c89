-- Each write begins so, whatever the server, the role or the URL has set. A commit whose wait for a standby is cancelled succeeds,
-- and only a warning says so.
WITH settings AS MATERIALIZED (
    SELECT set_config('lock_timeout', '200ms', true), set_config('client_min_messages', 'warning', true),
        CASE WHEN current_setting('synchronous_commit') NOT IN ('on', 'remote_apply')
            THEN set_config('synchronous_commit', 'on', true) END
)
