-- Whether the server has a standby, and commits wait for none.
--
-- An ordinary user sees only the pid and the name of a WAL sender, and not its state. A logical reader is connected to a
-- database, and a standby is not. A base backup has a second sender for its WAL, under the same name. The programs in
-- the list only archive the WAL.
current_setting('synchronous_standby_names') = '' AND EXISTS (
    SELECT FROM pg_stat_replication AS sender
    WHERE (SELECT datid FROM pg_stat_get_activity(sender.pid)) IS NULL
        AND application_name NOT IN ('pg_basebackup', 'pg_receivewal', 'barman_receive_wal')
        AND application_name NOT IN (SELECT application_name FROM pg_stat_replication JOIN pg_stat_progress_basebackup USING (pid))
)
