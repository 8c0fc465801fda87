//! What the refusal of long data by one server or process proves (R-TOO-LONG).
use super::*;

/// Refuses a piece as too long, whatever the server knows of its request. Without a `limit`, it
/// claims to be final.
fn refuse_as_too_long(cluster: &mut Testbed, datagram: &Transit, limit: Option<u32>) {
    let cause = Cause::DataTooLong;
    refuse(cluster, datagram, |request| Refused {
        request,
        retry_after_us: limit.unwrap_or(0),
        reason: cause.refusal(),
        is_final: limit.is_none(),
        detail: cause.detail(),
    });
}

#[test]
fn one_servers_refusal_of_long_data_is_not_final() {
    needs_fix(Fix::DoubtDataTooLong, "was told", THREE_SERVERS, |cluster| {
        cluster.turn_long_data_on();
        let upload = cluster.begin_uploads(1, TWO_PIECES);
        let is_retry_at_b = |datagram: &Transit| datagram.is_of_server(B) && datagram.has_piece(|_| true);
        let is_answer = |message: &ToClient<'_>| matches!(message, ToClient::Answer(_) | ToClient::Answers(_));
        cluster.lose(move |datagram| is_retry_at_b(datagram) || datagram.tells(is_answer));
        cluster.run_until("the failover", |it| it.lost.iter().any(is_retry_at_b));
        assert_eq!(cluster.roles(A).ledger().last_order().get(), 2, "the first server has ordered it");
        let retry = std::mem::take(&mut cluster.lost).into_iter().find(is_retry_at_b).unwrap();
        refuse_as_too_long(cluster, &retry, None);
        cluster.run(MS);
        cluster.heal();
        let results = cluster.join(&upload);
        hold!(matches!(results[..], [Ok(2)]), "R-TOO-LONG", "it has a place, but its sender was told {results:?}");
        Ok(())
    });
}

#[test]
fn data_above_the_limit_is_refused_at_its_first_piece_with_that_limit() {
    let mut cluster = Testbed::formed(THREE_SERVERS, 0, Default::default());
    for limit in [DATA_MAX, 3_000] {
        cluster.roles(A).allow_data(limit);
        cluster.lose(|datagram| datagram.has_piece(|piece| piece.offset > 0));
        let upload = cluster.begin_uploads(1, limit + 1_000);
        let results = cluster.join(&upload);
        let [Err(error @ SendError::DataTooLong { len, max, .. })] = &results[..] else { panic!("{results:?}") };
        assert_eq!((*len, *max), (limit + 1_000, limit));
        let text = error.to_string();
        assert!(text.contains(&format!("at most {limit}.")) && text.contains("write.data_max"), "{text}");
    }
    assert_eq!(cluster.roles(A).metrics().uploads_too_long.get(), 2);
}

#[test]
fn a_repeated_attempt_is_refused_as_too_long() {
    needs_fix(Fix::SettleTooLongAttempts, "was told", ONE_SERVER, |cluster| {
        cluster.roles(A).allow_data(3_000);
        cluster.lose(|datagram| datagram.has_piece(|piece| !piece.request.retry));
        let upload = cluster.begin_uploads(1, 3_001);
        let results = cluster.join(&upload);
        assert!(!cluster.lost.is_empty());
        let is_refused = matches!(results[..], [Err(SendError::DataTooLong { len: 3_001, max: 3_000, .. })]);
        hold!(is_refused, "R-TOO-LONG", "no server can order it, but its sender was told {results:?}");
        Ok(())
    });
}

/// A request gets a place, but its answer is lost. Its server comes back with a lower limit, and refuses the retry.
#[test]
fn a_lower_limit_after_a_restart_says_nothing_of_earlier_attempts() {
    needs_fix(Fix::DoubtTooLongAfterRestart, "was told", ONE_SERVER, |cluster| {
        let is_answer = |message: &ToClient<'_>| matches!(message, ToClient::Answer(_) | ToClient::Answers(_));
        let lose_next_answer = |cluster: &mut Testbed| {
            cluster.lose(move |datagram| datagram.tells(is_answer));
            cluster.run_until("an answer", |it| !it.lost.is_empty());
        };
        cluster.turn_long_data_on();
        let upload = cluster.begin_uploads(1, 3_001);
        lose_next_answer(cluster);
        cluster.stop(A);
        cluster.rejoin(A);
        // An answer of the new process shows that the client has connected to it.
        lose_next_answer(cluster);

        cluster.lose(move |datagram| datagram.has_piece(|_| true) || datagram.tells(is_answer));
        let is_retry = |datagram: &Transit| datagram.has_piece(|_| true);
        cluster.run_until("a retry", |it| it.lost.iter().any(is_retry));
        let retry = std::mem::take(&mut cluster.lost).into_iter().find(is_retry).unwrap();
        refuse_as_too_long(cluster, &retry, Some(3_000));
        let error = cluster.join(&upload).remove(0).unwrap_err();
        hold!(error.is_undecided(), "R-TOO-LONG", "it has a place, but its sender was told: {error}");
        assert!(matches!(error.into_latest(), SendError::TooLongButUndecided { len: 3_001, max: 3_000, .. }));
        Ok(())
    });
}
