//! `ordain gateway`: offer one principal's sends, calls and reads over HTTP.
//!
//! **Not here**: the gateway itself ([`ordain_gateway`]).

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::process::ExitCode;

use ordain_client::OrderError;
use ordain_gateway::{Gateway, PORT, SecretError, Secrets, Settings};
use ordain_types::{Span, typed};
use sd_notify::NotifyState;

use crate::error::{Error, Status};
use crate::flags::expected::Expected;
use crate::flags::{Target, span};
use crate::signals::Interrupt;
use crate::{out, serve};

const EXAMPLES: &str = "Examples:
  ordain gateway --config d/ordain.toml --key shop.key --secret-file shop.secret
  ordain gateway --servers db-1,db-2,db-3 --key shop.key --secret-file shop.secret --listen 127.0.0.1:8000

The gateway sends every request as the client that --key identifies, so give each application its own gateway. A \
gateway describes its routes at /openapi.json. docs/develop/http.md explains how to use it, and how to run it in \
production.";

/// Where a gateway listens by default.
pub(crate) const DEFAULT_ADDRESS: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), PORT);

/// What `ordain gateway` takes.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
#[command(mut_arg("config", |config| config.help(
    "The configuration file, for the servers' addresses [default: $ORDAIN_CONFIG, or /etc/ordain/ordain.toml]"
)))]
pub(crate) struct Args {
    #[command(flatten)]
    target: Target,
    /// The file with the secret that callers send as `Authorization: Bearer SECRET`. To rotate the secret, add the new
    /// one on a second line. The file is read only at startup, and needs the same permissions as a key file
    #[arg(long, value_name = "FILE")]
    secret_file: PathBuf,
    /// The address to listen on. The gateway has no TLS, so use a proxy for any address other than loopback
    #[arg(long, value_name = "IP:PORT", default_value_t = DEFAULT_ADDRESS, value_parser = address)]
    listen: SocketAddr,
    /// How long a request waits for the cluster, retries included
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = span)]
    timeout: Span,
    #[command(flatten)]
    expected: Expected,
}

fn address(text: &str) -> Result<SocketAddr, String> {
    let allowed = "allowed: an IP address and a port, such as 127.0.0.1:7080 or [::1]:7080";
    typed::value(text).parse().map_err(|_| allowed.to_owned())
}

/// Runs the gateway until it is told to end.
pub(crate) fn run(args: &Args) -> Result<ExitCode, Error> {
    let stop = Interrupt::catch()?;
    let (connector, _) = args.target.connector()?;
    // Earlier releases also wrote key files for this principal.
    if connector.cluster().name == ordain_keys::LOCAL {
        return Err(Error::usage(
            "a gateway cannot use the cluster key, because that would give its callers full access. Create a key with \
             `ordain keygen --client NAME NAME.key`, and pass it with --key",
        ));
    }
    let principal = connector.cluster().name.clone();
    let mut settings = Settings::new(connector, read_secrets(args)?);
    settings.timeout = args.timeout;
    settings.instance = args.expected.instance;
    let listener = ordain_gateway::listen(args.listen).map_err(|cause| cannot_listen(args.listen, &cause))?;
    let address = listener.local_addr().map_err(|cause| cannot_listen(args.listen, &cause))?;
    let gateway = Gateway::open(listener, settings).map_err(OrderError::Open)?;

    let log = serve::log().map_err(|cause| Error::io("cannot start the logging thread", &cause))?;
    if !address.ip().is_loopback() {
        tracing::warn!(
            "{address} is not a loopback address, and the gateway has no TLS, so the secret and all data cross the \
             network unencrypted. Use a TLS proxy on this host, or a private network"
        );
    }
    out::before_verdict(out::line(format_args!("listening on http://{address} with the key of client {principal}")))?;
    if let Err(cause) = sd_notify::notify(&[NotifyState::Ready]) {
        tracing::warn!("cannot notify systemd that the gateway is ready: {cause}");
    }
    let served = gateway.run(|| stop.is_set());
    log.finish();
    served.map_err(|cause| Error::unreachable(format!("the gateway has failed: {cause}; start it again")))?;
    Ok(Status::Done.into())
}

fn read_secrets(args: &Args) -> Result<Secrets, Error> {
    Secrets::read(&args.secret_file).map_err(|error| match error {
        SecretError::File(error) => error.into(),
        _ => Error::usage(format!("--secret-file {error}")),
    })
}

fn cannot_listen(address: SocketAddr, cause: &io::Error) -> Error {
    let fix = match cause.kind() {
        io::ErrorKind::AddrInUse => {
            "another program is using this port, perhaps `ordain dev`; choose another port with --listen"
        }
        io::ErrorKind::AddrNotAvailable => "this host does not have that address; choose another with --listen",
        _ => return Error::io(format_args!("--listen {address}"), cause),
    };
    Error::usage(format!("cannot listen on {address}: {fix}"))
}
