//! Encrypted datagrams are those of the manual's test vectors, which other implementations have computed, and no
//! changed one opens.
use crate::auth::cluster;
use ordain::{Instance, ServerId, Timestamp};
use ordain_types::principal::principal_id;
use ordain_types::{Incarnation, SessionId};
use ordain_wire::anti_replay::Postmark;
use ordain_wire::bulk::Extras;
use ordain_wire::encryption::{Cipher, ClientHead, Encryption, Nonces, ServerHead, begin_aegis, finish_aegis};
use ordain_wire::{ClientEnvelope, ENVELOPE_LEN, Features, Notice, Opened, PeerEnvelope};

const PAGE: &str = include_str!("../../docs/reference/wire.md");
const WITH_NONCE: &[&str] = &["envelope", "encrypted", "nonce", "tag"];

fn field(vector: &str, name: &str) -> Vec<u8> {
    let hex = PAGE.split_once(vector).unwrap().1.lines().find_map(|line| line.strip_prefix(name)).unwrap().trim();
    ordain_types::hex::bytes(hex).unwrap()
}

fn check(
    vector: &str,
    fields: &[&str],
    seal: impl FnOnce(&mut [u8], usize) -> usize,
    open: impl Fn(&[u8], &mut [u8]) -> Option<usize>,
) {
    let messages = field(vector, "messages");
    let mut buf = [0xee; 100];
    let mut plain = [0; 100];
    buf[ENVELOPE_LEN..][..messages.len()].copy_from_slice(&messages);
    let len = seal(&mut buf, messages.len());
    assert_eq!(buf[..len], fields.iter().flat_map(|name| field(vector, name)).collect::<Vec<_>>(), "{vector}");
    let opened = open(&buf[..len], &mut plain).unwrap();
    assert_eq!(plain[..opened], messages);
    assert!((0..=buf.len()).all(|other| other == len || open(&buf[..other], &mut plain).is_none()));
    for bit in 0..len * 8 {
        let mut changed = buf;
        changed[bit / 8] ^= 1 << (bit % 8);
        assert_eq!(open(&changed[..len], &mut plain), None, "{vector}: bit {bit}");
    }
}

#[test]
fn datagrams_of_clients_match_the_vectors() {
    let principal = principal_id("alpha").unwrap();
    let cipher = Cipher::of_principal(&cluster().principal(principal));
    let envelope = ClientEnvelope { instance: Instance::NONE, principal, session: SessionId::default() };
    let mut nonces = Nonces::starting_at(0x0b0a_0908_0706_0504_0302_0100);
    let len_of = |opened: Opened<'_>| if let Opened::Body(_, body) = opened { body.len() } else { 0 };
    let head = ClientHead { proves: true, ..ClientHead::default() };
    check(
        "# OPEN from alpha",
        WITH_NONCE,
        |buf, len| cipher.seal_client(buf, &envelope, head, Extras::default(), len, &mut nonces),
        |datagram, plain| Some(len_of(Cipher::open_client(datagram, plain, [((), &cipher)].into_iter()).ok()?.0)),
    );
    let says = ServerHead::new(Notice::default(), Extras::default().with(Encryption::Required));
    check(
        "# CHALLENGE to alpha",
        WITH_NONCE,
        |buf, len| cipher.seal_server(buf, &envelope, says, Extras::default(), len, &mut nonces),
        |datagram, plain| cipher.open_server(datagram, principal, plain).ok().map(len_of),
    );
}

#[test]
fn a_datagram_between_servers_matches_the_vector() {
    let cipher = Cipher::of_peers(&cluster());
    let inc = Incarnation::new(0x1122_3344_5566_7788);
    let from = ServerId::default();
    let instance = Instance::new(5);
    let sent = Timestamp::new(1_000);
    let envelope = PeerEnvelope { from, instance, inc, sent, eps_ns: 8 };
    check(
        "# PAD from server 1",
        &["envelope", "encrypted", "tag"],
        |buf, len| cipher.seal_peer(buf, &envelope, Features::ENCRYPTS, Postmark::default(), len),
        |datagram, plain| Some(cipher.open_peer(datagram, plain).ok()?.1),
    );
    check(
        "# The same PAD with AEGIS",
        WITH_NONCE,
        |buf, len| {
            let len = begin_aegis(buf, &envelope, Features::ENCRYPTS, Postmark::default(), len);
            finish_aegis(cipher.aegis(), &mut buf[..len]);
            len
        },
        |datagram, plain| Some(cipher.open_peer(datagram, plain).ok()?.1),
    );
}

/// A restored virtual machine has the same keys and counters as before.
#[test]
fn aegis_repeats_a_nonce_only_for_the_very_same_datagram() {
    let principal = principal_id("alpha").unwrap();
    let cipher = Cipher::of_principal(&cluster().principal(principal));
    let nonce_of = |instance, messages: [u8; 40], count| {
        let envelope = ClientEnvelope { instance: Instance::new(instance), principal, session: SessionId::default() };
        let mut buf = [0; 112];
        let mut plain = [0; 40];
        let to = Extras::default().with_aegis();
        buf[ENVELOPE_LEN..][..40].copy_from_slice(&messages);
        let len =
            cipher.seal_client(&mut buf, &envelope, ClientHead::default(), to, 40, &mut Nonces::starting_at(count));
        let opened = Cipher::open_client(&buf[..len], &mut plain, [((), &cipher)].into_iter()).unwrap().0;
        assert_eq!((len, opened), (buf.len(), Opened::Body(envelope, &messages)));
        buf[80..96].to_vec()
    };
    let with_bit = |bit: usize| std::array::from_fn(|at| u8::from(at == bit / 8) << (bit % 8));
    let mut nonces: std::collections::BTreeSet<_> = (0..320).map(|bit| nonce_of(1, with_bit(bit), 7)).collect();
    nonces.extend([nonce_of(1, [0; 40], 7), nonce_of(2, [0; 40], 7), nonce_of(1, [0; 40], 8)]);
    assert_eq!(nonces.len(), 323);
    assert!(nonces.contains(&nonce_of(1, [0; 40], 7)));
}
