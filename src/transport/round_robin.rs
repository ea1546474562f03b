//! Helpers for polling several sockets fairly.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;

/// Iterates over all items once, starting at index `start` (modulo the length) and wrapping around.
pub(super) fn rotated<T>(items: &[T], start: usize) -> impl Iterator<Item = &T> {
    items.iter().cycle().skip(start.checked_rem(items.len()).unwrap_or(0)).take(items.len())
}

/// Waits for the first future to complete and drops the others. Never completes if `futures` is empty.
pub(super) async fn any<F: Future>(futures: impl Iterator<Item = F>) -> F::Output {
    let mut futures: Vec<Pin<Box<F>>> = futures.map(Box::pin).collect();
    poll_fn(|cx| {
        for future in &mut futures {
            if let Poll::Ready(output) = future.as_mut().poll(cx) {
                return Poll::Ready(output);
            }
        }
        Poll::Pending
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rotation_visits_everything_once_from_any_start() {
        let order: Vec<i32> = rotated(&[1, 2, 3], usize::MAX).copied().collect();
        assert_eq!(order, [1, 2, 3], "usize::MAX is divisible by three");
        assert_eq!(rotated(&[1, 2, 3], 2).copied().collect::<Vec<i32>>(), [3, 1, 2]);
        assert_eq!(rotated::<i32>(&[], 5).count(), 0);
    }
}
