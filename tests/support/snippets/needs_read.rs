/// Whether a copy must read the store after this lag. `read_at` is the revision of the copy's last read.
fn needs_read(lag: Lagged, read_at: Revision) -> bool {
    if lag.heals {
        // The difference is the transaction `last + 1`, and applies only to the state before the lag.
        (lag.first..=lag.last).contains(&read_at)
    } else {
        read_at < lag.last
    }
}
