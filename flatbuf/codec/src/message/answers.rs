//! Typed access to responses: a caller asks for the type that belongs to its request.

use tako_types::ErrorKind;

use super::{
    AuditAnswer, ChangeOutcome, ChangedKeys, Listing, PrepareOutcome, PutOutcome, Response,
    ScrubReport, Standing,
};
use crate::RpcError;

impl RpcError {
    /// Makes the error for a response that does not belong to the request.
    #[must_use]
    pub fn unexpected_response() -> Self {
        Self::new(ErrorKind::Internal, "unexpected type of response")
    }
}

macro_rules! typed {
    ($($method:ident: $variant:ident($type:ty), $about:literal;)*) => {
        impl Response {
            $(
                #[doc = $about]
                ///
                /// # Errors
                /// [`RpcError::unexpected_response`] for any other response.
                pub fn $method(self) -> Result<$type, RpcError> {
                    match self {
                        Self::$variant(answer) => Ok(answer),
                        _ => Err(RpcError::unexpected_response()),
                    }
                }
            )*
        }
    };
}

typed! {
    put: Put(PutOutcome), "The answer to `Put`.";
    prepare: Prepare(PrepareOutcome), "The answer to `Prepare`.";
    accept: Accept(PutOutcome), "The answer to `Accept`.";
    change: Change(ChangeOutcome), "The answer to `Change`.";
    list: List(Listing), "The answer to `List`.";
    changes: Changes(ChangedKeys), "The answer to `Changes`.";
    standing: Standing(Standing), "The answer to `Standing`.";
    scrub: Scrub(ScrubReport), "The answer to `Scrub`.";
    audit: Audit(AuditAnswer), "The answer to `Audit`.";
}
