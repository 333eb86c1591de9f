//! Rejections added with feature level 3. Append new entries at the end.

macro_rules! level_3 {
    ($($earlier:tt)*) => { rejections! { $($earlier)*
        /// A certificate's name and a subject may stand for the same person. Since feature level 3.
        ApproverAmbiguous {
            /// The request.
            approval: ApprovalId,
            /// The certificate's name, which no binding gives a subject.
            certificate: String,
            /// The subject.
            subject: String,
        } => {
            code: "approver_ambiguous",
            detail: format!(
                "request `{approval}` takes two persons, and `{certificate}`, a certificate that is bound to no \
                 subject, and `{subject}` may be one"
            ),
            hint: format!(
                "in the configuration of every node give the `[[auth.binding]]` that matches `{certificate}` a \
                 `subject`, the one of the same person's token, and reload; then the request is asked for and approved \
                 under that subject"
            ),
            measure: ("maybe one person", "two persons"),
        }
    } };
}
