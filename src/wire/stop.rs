//! How an operator has servers stop from afar.
//!
//! Only the principal `local`, whose key follows from the cluster key, is heard. STOP with the word zero asks for a word;
//! STOP with that word, within ten seconds, stops the server. STOP_WORD answers both: the word to say, or zero once the
//! server is about to end.
//!
//! **Why a word.** A datagram that was recorded may come again months later, and must not stop anybody.
//! **Compatibility**: a server without STOP refuses it as [`Fault::Unreadable`](super::client::Fault::Unreadable).
//! **Not here**: what a word is made of (`server::ingress`).

use super::bytes::fixed_message;

fixed_message! {
    /// STOP, from a client.
    ///
    /// ```text
    /// offset  0
    ///         | word, u64 |
    /// ```
    ///
    /// **Replay**: only the process that gave a word takes it. The sender gets a new word, which it cannot seal without the key.
    Stop = 0x4e, 8 {
        /// That of STOP_WORD; zero asks for one.
        word: u64,
    }
}

fixed_message! {
    /// STOP_WORD, from a server.
    ///
    /// ```text
    /// offset  0
    ///         | word, u64 |
    /// ```
    ///
    /// **Replay**: it echoes the session of STOP, which is random for each run of the operator's command.
    StopWord = 0x6e, 8 {
        /// What STOP must say; zero: the server finishes what it holds, and ends.
        word: u64,
    }
}
