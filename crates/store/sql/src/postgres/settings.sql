-- A condition that always holds. Each write evaluates it before it touches a row, whatever the server, the role or the URL has set.
-- A commit whose wait for a standby is cancelled succeeds, and only a warning says so.
num_nulls(
    set_config('lock_timeout', '200ms', true),
    set_config('client_min_messages', 'warning', true),
    CASE current_setting('synchronous_commit') WHEN 'on' THEN '' WHEN 'remote_apply' THEN ''
        ELSE set_config('synchronous_commit', 'on', true) END
) = 0
